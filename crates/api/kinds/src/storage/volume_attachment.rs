//! VolumeAttachment (upstream `ValidateVolumeAttachment`).

use k8s_openapi::api::storage::v1::{
    VolumeAttachment, VolumeAttachmentSpec, VolumeAttachmentStatus, VolumeError,
};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::text;
use kontiki_apimachinery::meta::StatusMetadata;
use kontiki_apimachinery::names;
use kontiki_apimachinery::names::validate_csi_driver_name;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::core::persistent_volume::validate_inline;
use crate::pod_spec::default_volumes::default_network_storage;
use crate::validation::{SPEC, decode_new, validate_immutable};

const MAX_METADATA_BYTES: usize = 256 << 10;
const MAX_MESSAGE_BYTES: usize = 1024;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "volumeattachment",
    namespaced: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column {
            format: "name",
            ..Column::text(
                "Attacher",
                "attacher indicates the name of the volume driver that MUST handle this request. This is the name \
                 returned by GetPluginName().",
            )
        },
        Column::text(
            "PV",
            "persistentVolumeName represents the name of the persistent volume to attach.",
        ),
        Column::text("Node", "nodeName represents the node that the volume should be attached to."),
        Column::boolean("Attached", "attached indicates the volume is successfully attached."),
        Column::AGE,
    ],
    unconditional_update: false,
    returns_deleted: true,
    hooks: Hooks { default, validate, validate_status, row, ..Hooks::NONE },
    ..BuiltIn::new::<VolumeAttachment>()
});

fn default(attachment: &mut Value) {
    if let Some(Value::Object(volume)) = attachment.pointer_mut("/spec/source/inlineVolumeSpec") {
        default_network_storage(volume);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<VolumeAttachmentSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let attacher_path = SPEC.child("attacher");
    if spec.attacher.is_empty() {
        errors.required(attacher_path, "");
    }
    let source_path = SPEC.child("source");
    let name_path = source_path.child("persistentVolumeName");
    let volume = spec.source.persistent_volume_name.as_deref();
    match (&spec.source.inline_volume_spec, volume) {
        (None, None) => errors.required(source_path, ONE_SOURCE),
        (Some(_), Some(_)) => errors.forbidden(source_path, ONE_SOURCE),
        (None, Some("")) => {
            errors.required(name_path, "must specify non empty persistentVolumeName");
        }
        (Some(_), None) => {
            let inline = &new["spec"]["source"]["inlineVolumeSpec"];
            validate_inline(&mut errors, &source_path.child("inlineVolumeSpec"), inline);
        }
        (None, Some(_)) => {}
    }
    let node = spec.node_name.as_str();
    errors.check(SPEC.child("nodeName"), node, names::dns1123_subdomain);
    validate_status_fields(&mut errors, new, old);
    let Some(old) = old else {
        validate_csi_driver_name(&mut errors, attacher_path, &spec.attacher);
        if let Some(volume) = volume {
            errors.check(name_path, volume, names::dns1123_subdomain);
        }
        return errors.0;
    };
    validate_immutable(&mut errors, SPEC, &new["spec"], &old["spec"]);
    errors.0
}

const ONE_SOURCE: &str = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_status_fields(&mut errors, new, Some(old));
    errors.0
}

fn validate_status_fields(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let path = Path::root("status");
    let Some(status) = decode_new::<VolumeAttachmentStatus>(errors, new, old, "/status") else {
        return;
    };
    let size: usize = status
        .attachment_metadata
        .iter()
        .flatten()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if size > MAX_METADATA_BYTES {
        errors.too_long(path.child("attachmentMetadata"), MAX_METADATA_BYTES);
    }
    for (field, item) in
        [("attachError", &status.attach_error), ("detachError", &status.detach_error)]
    {
        if let Some(item) = item {
            validate_volume_error(errors, &path.child(field), item);
        }
    }
}

fn validate_volume_error(errors: &mut Errors, path: &Path<'_>, error: &VolumeError) {
    if error.message.as_ref().is_some_and(|text| text.len() > MAX_MESSAGE_BYTES) {
        // Upstream reports the limit of the metadata here.
        errors.too_long(path.child("message"), MAX_METADATA_BYTES);
    }
    if let Some(code) = error.error_code
        && code < 0
    {
        let detail = names::range_error(0, i32::MAX.into());
        errors.invalid(path.child("errorCode"), code, detail);
    }
}

fn row(attachment: &Value, _: u64) -> Vec<Value> {
    let attached = attachment.pointer("/status/attached") == Some(&Value::Bool(true));
    vec![
        text(attachment, "/spec/attacher").into(),
        text(attachment, "/spec/source/persistentVolumeName").into(),
        text(attachment, "/spec/nodeName").into(),
        attached.into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{check_creates, check_statuses, check_updates, created};

    fn attachment() -> Value {
        json!({"spec": {
            "attacher": "csi.example.com", "nodeName": "n1", "source": {"persistentVolumeName": "pv"},
        }})
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        check_creates(&KIND, &attachment(), &[
            ("/spec/attacher", json!(""), "spec.attacher: Required value"),
            ("/spec/source", json!({}),
             "spec.source: Required value: must specify exactly one of inlineVolumeSpec and \
              persistentVolumeName"),
            ("/spec/source/persistentVolumeName", json!(""),
             "spec.source.persistentVolumeName: Required value: must specify non empty persistentVolumeName"),
            ("/spec/attacher", json!("x".repeat(64)), "spec.attacher: Too long: may not be more than 63 bytes"),
        ]);
        check_updates(&KIND, &attachment(), &[
            ("/spec/nodeName", json!("n2"),
             "spec: Invalid value: {\"attacher\":\"csi.example.com\",\"nodeName\":\"n2\",\
              \"source\":{\"persistentVolumeName\":\"pv\"}}: field is immutable"),
        ]);
        check_statuses(&KIND, &attachment(), &[
            ("/status", json!({"attached": false, "attachError": {"errorCode": -1}}),
             "status.attachError.errorCode: Invalid value: -1: must be between 0 and 2147483647, inclusive"),
        ]);
    }

    #[test]
    fn row_shows_attacher_volume_and_node() {
        let mut attachment = created(&KIND, &attachment());
        attachment["status"] = json!({"attached": true});
        assert_eq!(
            KIND.row(&attachment, 0)[1..5],
            [json!("csi.example.com"), json!("pv"), json!("n1"), json!(true)]
        );
    }
}
