//! CSIDriver (upstream `ValidateCSIDriver`).

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::{CSIDriver, CSIDriverSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, to_value};
use kontiki_apimachinery::json::{decode, default_if_null, ensure_object, object_mut};
use kontiki_apimachinery::meta;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::{Value, json};

use crate::validation::{
    SPEC, decode_new, decode_old, invalid_row, is_empty_list, validate_immutable,
};

const MIN_TOKEN_SECONDS: i64 = 600;
const MAX_TOKEN_SECONDS: i64 = 1 << 32;
const MIN_PERIOD_SECONDS: i64 = 10;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "csidriver",
    namespaced: false,
    columns: COLUMNS,
    unconditional_update: false,
    returns_deleted: true,
    hooks: Hooks {
        default,
        // As upstream, the generation is absent until the spec changes for the first time.
        prepare_update: meta::update_generation,
        validate,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<CSIDriver>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::boolean("AttachRequired", "Whether the volume driver requires an attach operation."),
    Column::boolean(
        "PodInfoOnMount",
        "Whether the volume driver requires additional pod information during mount operations.",
    ),
    Column::boolean(
        "StorageCapacity",
        "Whether pod scheduling considers the storage capacity that the driver reports.",
    ),
    Column::text(
        "TokenRequests",
        "The audiences of the service account tokens that the driver needs.",
    ),
    Column::boolean("RequiresRepublish", "Whether NodePublishVolume is called periodically."),
    Column::text("Modes", "The kinds of volumes that the driver supports."),
    Column::AGE,
];

fn default(driver: &mut Value) {
    let spec = ensure_object(object_mut(driver), "spec");
    default_if_null(spec, "attachRequired", true);
    for field in ["podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"] {
        default_if_null(spec, field, false);
    }
    default_if_null(spec, "fsGroupPolicy", "ReadWriteOnceWithFSType");
    if is_empty_list(spec, "volumeLifecycleModes") {
        spec.insert("volumeLifecycleModes".to_owned(), json!(["Persistent"]));
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<CSIDriverSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    // Upstream misspells `attachRequired` in its messages.
    let attach_path = SPEC.child("attachedRequired");
    for (path, is_set) in [
        (attach_path, spec.attach_required.is_some()),
        (SPEC.child("podInfoOnMount"), spec.pod_info_on_mount.is_some()),
        (SPEC.child("storageCapacity"), spec.storage_capacity.is_some()),
    ] {
        if !is_set {
            errors.required(path, "");
        }
    }
    let path = SPEC.child("fsGroupPolicy");
    let supported = &["File", "None", "ReadWriteOnceWithFSType"];
    errors.one_of_if_set(path, spec.fs_group_policy.as_deref(), supported);
    validate_token_requests(&mut errors, &spec);
    let modes_path = SPEC.child("volumeLifecycleModes");
    for mode in spec.volume_lifecycle_modes.or_empty() {
        errors.one_of_if_set(modes_path, Some(mode), &["Persistent", "Ephemeral"]);
    }
    if spec.se_linux_mount.is_none() {
        errors.required(SPEC.child("seLinuxMount"), "");
    }
    if let Some(seconds) = spec.node_allocatable_update_period_seconds
        && seconds < MIN_PERIOD_SECONDS
    {
        let path = SPEC.child("nodeAllocatableUpdatePeriodSeconds");
        errors.invalid(path, seconds, "must be greater than or equal to 10 seconds");
    }
    if let Some(old) = old.and_then(|old| decode_old::<CSIDriverSpec>(old, "/spec")) {
        errors.immutable(attach_path, &spec.attach_required, &old.attach_required);
        validate_immutable(
            &mut errors,
            modes_path,
            &to_value(&spec.volume_lifecycle_modes),
            &to_value(&old.volume_lifecycle_modes),
        );
    }
    errors.0
}

fn validate_token_requests(errors: &mut Errors, spec: &CSIDriverSpec) {
    let list_path = SPEC.child("tokenRequests");
    let requests = spec.token_requests.or_empty();
    let mut audiences = BTreeSet::new();
    for (path, request) in list_path.items(requests) {
        if !audiences.insert(request.audience.as_str()) {
            errors.duplicate(path.child("audience"), request.audience.as_str());
            continue;
        }
        let path = path.child("expirationSeconds");
        match request.expiration_seconds {
            Some(seconds) if seconds < MIN_TOKEN_SECONDS => {
                let detail = "may not specify a duration less than 10 minutes";
                errors.invalid(path, seconds, detail);
            }
            Some(seconds) if seconds > MAX_TOKEN_SECONDS => {
                let detail = "may not specify a duration larger than 2^32 seconds";
                errors.invalid(path, seconds, detail);
            }
            _ => {}
        }
    }
    if spec.prevent_pod_scheduling_if_missing == Some(true) {
        let path = SPEC.child("preventPodSchedulingIfMissing");
        errors.forbidden(path, "Kontiki does not support this beta feature");
    }
    if let Some(in_secrets) = spec.service_account_token_in_secrets
        && requests.is_empty()
    {
        let path = SPEC.child("serviceAccountTokenInSecrets");
        let detail = "serviceAccountTokenInSecrets is set but no tokenRequests are specified";
        errors.invalid(path, in_secrets, detail);
    }
}

fn row(driver: &Value, _: u64) -> Vec<Value> {
    let Ok(spec) = decode::<CSIDriverSpec>(driver.get("spec")) else {
        return invalid_row(&KIND);
    };
    let tokens = match &spec.token_requests {
        None => "<unset>".to_owned(),
        Some(requests) => {
            let audiences: Vec<&str> =
                requests.iter().map(|request| request.audience.as_str()).collect();
            audiences.join(",")
        }
    };
    let modes = match spec.volume_lifecycle_modes.or_empty() {
        [] => "<none>".to_owned(),
        modes => modes.join(","),
    };
    vec![
        spec.attach_required.unwrap_or(true).into(),
        spec.pod_info_on_mount.unwrap_or(false).into(),
        spec.storage_capacity.unwrap_or(false).into(),
        tokens.into(),
        spec.requires_republish.unwrap_or(false).into(),
        modes.into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{check_creates, check_updates, created};

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        let driver = json!({"spec": {"tokenRequests": [{"audience": "a"}]}});
        check_creates(&KIND, &driver, &[
            ("/spec/fsGroupPolicy", json!("Some"),
             "spec.fsGroupPolicy: Unsupported value: \"Some\": supported values: \"File\", \"None\", \
              \"ReadWriteOnceWithFSType\""),
            ("/spec/tokenRequests", json!([{"audience": "a"}, {"audience": "a"}]),
             "spec.tokenRequests[1].audience: Duplicate value: \"a\""),
            ("/spec/tokenRequests/0/expirationSeconds", json!(599),
             "spec.tokenRequests[0].expirationSeconds: Invalid value: 599: may not specify a duration less \
              than 10 minutes"),
            ("/spec/volumeLifecycleModes", json!(["Eternal"]),
             "spec.volumeLifecycleModes: Unsupported value: \"Eternal\": supported values: \"Persistent\", \
              \"Ephemeral\""),
            ("/spec/nodeAllocatableUpdatePeriodSeconds", json!(9),
             "spec.nodeAllocatableUpdatePeriodSeconds: Invalid value: 9: must be greater than or equal to 10 \
              seconds"),
        ]);
        check_updates(&KIND, &driver, &[
            ("/spec/attachRequired", json!(false), "spec.attachedRequired: Invalid value: false: field is immutable"),
            ("/spec/volumeLifecycleModes", json!(["Ephemeral"]),
             "spec.volumeLifecycleModes: Invalid value: [\"Ephemeral\"]: field is immutable"),
            ("/spec/podInfoOnMount", json!(true), ""),
        ]);
    }

    #[test]
    fn row_shows_flags() {
        let driver = json!({"spec": {"tokenRequests": [{"audience": "a"}, {"audience": "b"}]}});
        let driver = created(&KIND, &driver);
        assert_eq!(
            KIND.row(&driver, 0)[1..7],
            [
                json!(true),
                json!(false),
                json!(false),
                json!("a,b"),
                json!(false),
                json!("Persistent")
            ]
        );
    }
}
