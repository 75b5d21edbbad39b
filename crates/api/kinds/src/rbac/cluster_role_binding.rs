//! ClusterRoleBinding (upstream `pkg/registry/rbac/clusterrolebinding`,
//! `ValidateClusterRoleBinding`).

use k8s_openapi::api::rbac::v1::ClusterRoleBinding;
use kontiki_apimachinery::names;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};

use super::role_binding;

const ROLE: &str = "RoleRef can only reference a ClusterRole in the global namespace. If the RoleRef cannot be \
                    resolved, the Authorizer must return an error. This field is immutable.";

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "clusterrolebinding",
    namespaced: false,
    columns: &[
        Column::NAME,
        Column::text("Role", ROLE),
        Column::AGE,
        Column::wide_text("Users", "Users in the clusterRoleBinding"),
        Column::wide_text("Groups", "Groups in the clusterRoleBinding"),
        Column::wide_text("ServiceAccounts", "ServiceAccounts in the clusterRoleBinding"),
    ],
    name_rule: names::path_segment,
    create_on_update: true,
    hooks: Hooks {
        default: role_binding::default,
        validate: |new, old| role_binding::validate(new, old, false),
        row: role_binding::row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<ClusterRoleBinding>()
});
