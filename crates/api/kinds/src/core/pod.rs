//! Pod: the kind, its columns and its selectable fields.
//!
//! Defaults and validation of the pod spec, which templates share, are in `pod_spec`. The
//! submodules hold what is specific to Pods.

mod admission;
mod ephemeral;
mod resize;
mod row;
mod runtime_class;
mod status;
mod strategy;
mod update;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

pub use self::update::validate_binding;
use crate::pod_spec::warnings;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "pod",
    short_names: &["po"],
    categories: &["all"],
    subresources: &[
        Subresource::Attach,
        Subresource::Binding,
        Subresource::EphemeralContainers,
        Subresource::Eviction,
        Subresource::Exec,
        Subresource::Log,
        Subresource::PortForward,
        Subresource::Proxy,
        Subresource::Resize,
        Subresource::Status,
    ],
    status_metadata: StatusMetadata::AllExcept(&["deletionTimestamp", "ownerReferences"]),
    columns: COLUMNS,
    row_fields: row::FIELDS,
    validated_fields: &["/metadata/name", "/metadata/annotations", "/spec"],
    selectable: &[
        "spec.nodeName",
        "spec.restartPolicy",
        "spec.schedulerName",
        "spec.serviceAccountName",
        "spec.hostNetwork",
        "status.phase",
        "status.podIP",
        "status.nominatedNodeName",
    ],
    has_generation: true,
    graceful_delete: true,
    status_resets: &[
        &["spec"],
        &["metadata", "deletionTimestamp"],
        &["metadata", "ownerReferences"],
    ],
    returns_deleted: true,
    hooks: Hooks {
        default: strategy::default,
        admit,
        prepare_create: strategy::prepare_create,
        prepare_update: strategy::prepare_update,
        prepare_status: strategy::prepare_status,
        prepare_subresource: prepare_part,
        validate,
        validate_create: Some(update::validate_create_with_warnings),
        validate_status: status::validate,
        validate_subresource: validate_part,
        warnings: warnings::pod_app_armor,
        row: row::cells,
        fields,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Pod>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Ready", "The aggregate readiness state of this pod for accepting traffic."),
    Column::text("Status", "The aggregate status of the containers in this pod."),
    Column::text(
        "Restarts",
        "The number of times the containers in this pod have been restarted and when the last \
         container in this pod has restarted.",
    ),
    Column::AGE,
    Column::wide_text("IP", "podIP address allocated to the pod. Empty if not yet allocated."),
    Column::wide_text("Node", "The node on which this pod runs. Empty before it is scheduled."),
    Column::wide_text(
        "Nominated Node",
        "The node on which preemption makes room for this pod. Empty when none.",
    ),
    Column::wide_text(
        "Readiness Gates",
        "The number of the pod's readiness gates that are satisfied.",
    ),
];

fn admit(
    pod: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    if old.is_none() && admission.subresource.is_none() {
        runtime_class::admit(pod, admission.objects)?;
    }
    admission::admit_tolerations(pod, admission);
    admission::admit_priority(pod, old, admission)
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    match old {
        None => update::validate_create(new),
        Some(old) => update::validate_update(new, old),
    }
}

fn prepare_part(part: Subresource, stored: &mut Value, requested: &mut Value) {
    match part {
        Subresource::EphemeralContainers => ephemeral::apply(stored, requested),
        Subresource::Resize => resize::apply(stored, requested),
        _ => {}
    }
}

fn validate_part(part: Subresource, new: &Value, old: &Value) -> Vec<FieldError> {
    match part {
        Subresource::EphemeralContainers => ephemeral::validate(new, old),
        Subresource::Resize => resize::validate(new, old),
        _ => Vec::new(),
    }
}

fn fields(pod: &Value) -> Vec<(&'static str, String)> {
    let spec = &pod["spec"];
    let status = &pod["status"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    // `podIPs` takes precedence over the legacy `podIP`.
    let address = match &status["podIPs"][0]["ip"] {
        Value::String(address) if !address.is_empty() => address.clone(),
        _ => text(&status["podIP"]),
    };
    vec![
        ("spec.nodeName", text(&spec["nodeName"])),
        ("spec.restartPolicy", text(&spec["restartPolicy"])),
        ("spec.schedulerName", text(&spec["schedulerName"])),
        ("spec.serviceAccountName", text(&spec["serviceAccountName"])),
        ("spec.hostNetwork", (spec["hostNetwork"] == true).to_string()),
        ("status.phase", text(&status["phase"])),
        ("status.podIP", address),
        ("status.nominatedNodeName", text(&status["nominatedNodeName"])),
    ]
}
