//! The OCI spec of a container, for the settings that CRI has no field for.
//!
//! containerd writes the spec when it creates a container and reads it again at the start, so it
//! can be changed in between. Commands that are run in the container inherit it too.

use serde_json::{Value, json};

use super::CALL_TIMEOUT;
use super::connection::Connection;
use super::messages::Id;
use super::native_messages::{
    Any, Container, FieldMask, GET_CONTAINER, GetContainerResponse, UPDATE_CONTAINER,
    UpdateContainerRequest,
};
use super::records::ContainerRecord;
use super::security::{DEFAULT_CAPABILITIES, READ_ONLY_PATHS};
use crate::defaults::Defaults;
use crate::masked_paths::MASKED_PATHS;
use crate::{Error, Result};

/// The JSON for containerd's setting `base_runtime_spec`: containerd's default spec, with our limit
/// of open files. Without this setting, each container costs containerd one more database write.
pub fn base_runtime_spec(open_files: Option<u64>) -> String {
    let limit = Defaults::detect(open_files).open_files;
    let rlimits = Vec::from_iter((limit > 0).then(|| rlimit("nofile", limit, limit)));
    let capabilities = DEFAULT_CAPABILITIES.map(|name| format!("CAP_{name}"));
    let mount = |destination: &str, kind: &str, source: &str, options: &str| {
        let options: Vec<_> = options.split(',').collect();
        json!({"destination": destination, "type": kind, "source": source, "options": options})
    };
    let terminals = "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5";
    let namespaces = ["pid", "ipc", "uts", "mount", "network"].map(|kind| json!({"type": kind}));
    let spec = json!({
        "ociVersion": "1.1.0",
        "root": {"path": "rootfs"},
        "process": {
            "cwd": "/",
            "user": {"uid": 0, "gid": 0},
            "noNewPrivileges": true,
            "capabilities": {
                "bounding": capabilities,
                "effective": capabilities,
                "permitted": capabilities,
            },
            "rlimits": rlimits,
        },
        "mounts": [
            mount("/proc", "proc", "proc", "nosuid,noexec,nodev"),
            mount("/dev", "tmpfs", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
            mount("/dev/pts", "devpts", "devpts", terminals),
            mount("/dev/shm", "tmpfs", "shm", "nosuid,noexec,nodev,mode=1777,size=65536k"),
            mount("/dev/mqueue", "mqueue", "mqueue", "nosuid,noexec,nodev"),
            mount("/sys", "sysfs", "sysfs", "nosuid,noexec,nodev,ro"),
        ],
        "linux": {
            "namespaces": namespaces,
            "resources": {"devices": [{"allow": false, "access": "rwm"}]},
            "maskedPaths": MASKED_PATHS,
            "readonlyPaths": READ_ONLY_PATHS,
        },
    });
    format!("{spec:#}\n")
}

fn rlimit(name: &str, soft: u64, hard: u64) -> Value {
    json!({"type": format!("RLIMIT_{}", name.to_ascii_uppercase()), "soft": soft, "hard": hard})
}

/// containerd's own record of a container or a sandbox.
pub(super) async fn container(connection: &Connection, id: &str) -> Result<Container> {
    let found: GetContainerResponse =
        connection.unary(GET_CONTAINER, Id { id: id.into() }, CALL_TIMEOUT).await?;
    found.container.ok_or_else(|| Error::NotFound(format!("no such container: {id}")))
}

/// A container's spec and the URL of its type.
pub(super) async fn spec(connection: &Connection, id: &str) -> Result<(Value, String)> {
    let Any { type_url, value } = container(connection, id).await?.spec.unwrap_or_default();
    let is_valid = |spec: &Value| spec["process"].is_object() && spec["linux"].is_object();
    let spec = serde_json::from_slice(&value).ok().filter(is_valid);
    let spec = spec.ok_or_else(|| Error::Refused(format!("{id} has no valid OCI spec")))?;
    Ok((spec, type_url))
}

/// Adds the settings of a record to the spec of a created container, unless it has them.
pub(super) async fn complete(
    connection: &Connection,
    id: &str,
    record: &ContainerRecord,
) -> Result<()> {
    let (original, type_url) = spec(connection, id).await?;
    let mut spec = original.clone();
    apply(record, &mut spec);
    if spec == original {
        return Ok(());
    }
    let spec = Some(Any { type_url, value: spec.to_string().into() });
    let request = UpdateContainerRequest {
        container: Some(Container { id: id.into(), spec, ..Container::default() }),
        update_mask: Some(FieldMask { paths: vec!["spec".into()] }),
    };
    connection.unary(UPDATE_CONTAINER, request, CALL_TIMEOUT).await
}

fn apply(record: &ContainerRecord, spec: &mut Value) {
    for (name, (soft, hard)) in &record.ulimits {
        // As for the kernel, -1 is the largest number.
        let limit = rlimit(name, soft.cast_unsigned(), hard.cast_unsigned());
        let limits = &mut spec["process"]["rlimits"];
        let mut all = limits.as_array().cloned().unwrap_or_default();
        match all.iter_mut().find(|it| it["type"] == limit["type"]) {
            Some(existing) => *existing = limit,
            None => all.push(limit),
        }
        *limits = all.into();
    }
    for (name, value) in &record.sysctls {
        spec["linux"]["sysctl"][name] = value.as_str().into();
    }
    for (name, value) in &record.oci_annotations {
        // containerd's own annotations tell the shim which sandbox the container belongs to.
        if spec["annotations"].get(name).is_none() {
            spec["annotations"][name] = value.as_str().into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_spec_needs_no_update_for_an_ordinary_container() {
        let base: Value = serde_json::from_str(&base_runtime_spec(Some(512))).unwrap();
        let ulimits = [("nofile".into(), (512, 512))].into();
        let mut spec = base.clone();
        apply(&ContainerRecord { ulimits, ..ContainerRecord::default() }, &mut spec);
        assert_eq!(spec, base);
    }

    #[test]
    fn annotations_are_added_but_do_not_replace_containerds() {
        let mut spec = json!({"annotations": {"io.kubernetes.cri.sandbox-id": "own"}});
        let added = [("io.kubernetes.cri.sandbox-id", "other"), ("example.com/gpu", "1")];
        let oci_annotations = added.map(|(name, value)| (name.into(), value.into())).into();
        apply(&ContainerRecord { oci_annotations, ..ContainerRecord::default() }, &mut spec);
        let expected = json!({"io.kubernetes.cri.sandbox-id": "own", "example.com/gpu": "1"});
        assert_eq!(spec["annotations"], expected);
    }
}
