//! ValidatingAdmissionPolicy: defaults and table columns. Validation and type checking are in the
//! submodules.

mod expressions;
mod type_check;
mod validate;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::Value;
pub use type_check::expression_warnings;

use crate::admissionregistration::common::{params, policy};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "validatingadmissionpolicy",
    categories: &["api-extensions"],
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::integer(
            "Validations",
            "Validations indicates the number of validation rules defined in this configuration",
        ),
        Column::text(
            "ParamKind",
            "ParamKind specifies the kind of resources used to parameterize this policy",
        ),
        Column::AGE,
    ],
    has_generation: true,
    unconditional_update: false,
    hooks: Hooks {
        default: policy::default_policy,
        validate: validate::validate,
        validate_status: validate::validate_status,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ValidatingAdmissionPolicy>()
});

fn row(policy: &Value, _: u64) -> Vec<Value> {
    vec![table::count(policy, "/spec/validations").into(), params::kind_cell(policy)]
}
