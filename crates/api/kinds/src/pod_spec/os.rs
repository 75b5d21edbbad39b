//! Validation that depends on the pod's operating system. Nodes run Linux, so a pod for `windows` never starts, but it is
//! validated as strictly as upstream does.

use k8s_openapi::api::core::v1::{PodSpec, SecurityContext};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use serde_json::Value;

/// Fields of a pod's security context that are forbidden on Windows.
const LINUX_ONLY_POD_FIELDS: &[&str] = &[
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
/// Fields of a container's security context that are forbidden on Windows.
const LINUX_ONLY_CONTAINER_FIELDS: &[&str] = &[
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

/// Validates `os.name`, and rejects fields that the operating system does not support.
pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    validate_host_process(errors, path, spec);
    let Some(os) = &spec.os else { return };
    match os.name.as_str() {
        "" => errors.required(path.child("os.name"), "cannot be empty"),
        "linux" => validate_linux(errors, path, spec),
        "windows" => validate_windows(errors, path, spec),
        name => errors.not_supported(path.child("os"), name, &["linux", "windows"]),
    }
}

/// Calls `visit` with the path and the security context of each container.
fn each_context<'a>(
    spec: &'a PodSpec,
    path: &Path<'_>,
    mut visit: impl FnMut(&Path<'_>, Option<&'a SecurityContext>),
) {
    let init = spec
        .init_containers
        .or_empty()
        .iter()
        .enumerate()
        .map(|(i, container)| ("initContainers", i, container.security_context.as_ref()));
    let regular = spec
        .containers
        .iter()
        .enumerate()
        .map(|(i, container)| ("containers", i, container.security_context.as_ref()));
    let ephemeral =
        spec.ephemeral_containers
            .or_empty()
            .iter()
            .enumerate()
            .map(|(i, container)| {
                (
                    "ephemeralContainers",
                    i,
                    container.security_context.as_ref(),
                )
            });
    for (name, i, context) in init.chain(regular).chain(ephemeral) {
        let list_path = path.child(name);
        let item = list_path.index(i);
        visit(&item.child("securityContext"), context);
    }
}

fn validate_linux(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let detail = "windows options cannot be set for a linux pod";
    let pod_level = spec.security_context.as_ref();
    if pod_level.is_some_and(|context| context.windows_options.is_some()) {
        errors.forbidden(path.child("securityContext.windowsOptions"), detail);
    }
    each_context(spec, path, |path, context| {
        if context.is_some_and(|context| context.windows_options.is_some()) {
            errors.forbidden(path.child("windowsOptions"), detail);
        }
    });
}

fn validate_windows(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let detail = "cannot be set for a windows pod";
    let mut forbid = |path: &Path<'_>, context: &Value, fields: &[&str]| {
        for field in fields.iter().filter(|field| context.get(**field).is_some()) {
            errors.forbidden(path.child(field), detail);
        }
    };
    forbid(
        &path.child("securityContext"),
        &to_value(&spec.security_context),
        LINUX_ONLY_POD_FIELDS,
    );
    each_context(spec, path, |path, context| {
        forbid(path, &to_value(&context), LINUX_ONLY_CONTAINER_FIELDS);
    });
    for (field, is_set) in [
        ("hostUsers", spec.host_users.is_some()),
        ("hostPID", spec.host_pid == Some(true)),
        ("hostIPC", spec.host_ipc == Some(true)),
        (
            "shareProcessNamespace",
            spec.share_process_namespace.is_some(),
        ),
    ] {
        if is_set {
            errors.forbidden(path.child(field), detail);
        }
    }
}

/// If any container is a Windows HostProcess container, all must be, and the pod must use the host network.
fn validate_host_process(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let pod_level = spec
        .security_context
        .as_ref()
        .and_then(|context| context.windows_options.as_ref()?.host_process);
    let (mut container_count, mut host_process_count) = (0, 0);
    each_context(spec, path, |path, context| {
        let container_level =
            context.and_then(|context| context.windows_options.as_ref()?.host_process);
        container_count += 1;
        host_process_count += usize::from(container_level.or(pod_level) == Some(true));
        if let (Some(pod_level), Some(container_level)) = (pod_level, container_level)
            && container_level != pod_level
        {
            let path = path.child("windowsOptions.hostProcess");
            let detail = format!(
                "pod hostProcess value must be identical if both are specified, was {pod_level}"
            );
            errors.invalid(path, container_level, detail);
        }
    });
    if host_process_count == 0 {
        return;
    }
    if host_process_count != container_count {
        let detail = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.invalid(*path, "", detail);
    }
    if spec.host_network != Some(true) {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.invalid(path.child("hostNetwork"), false, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    fn errors_for(spec: Value) -> Vec<String> {
        let mut errors = Errors::default();
        let spec = serde_json::from_value(spec).unwrap();
        validate(&mut errors, &Path::root("spec"), &spec);
        texts(&errors.0)
    }

    #[test]
    fn fields_of_the_other_os_are_forbidden() {
        let container = json!({"name": "c", "securityContext": {
            "privileged": true, "windowsOptions": {"runAsUserName": "u"}}});
        assert_eq!(errors_for(json!({"containers": [container]})), [""; 0]);
        assert_eq!(
            errors_for(json!({"os": {"name": "linux"}, "containers": [container]})),
            [
                "spec.containers[0].securityContext.windowsOptions: Forbidden: windows options cannot be set for a \
              linux pod"
            ]
        );
        assert_eq!(
            errors_for(
                json!({"os": {"name": "windows"}, "hostPID": true, "containers": [container]})
            ),
            [
                "spec.containers[0].securityContext.privileged: Forbidden: cannot be set for a windows pod",
                "spec.hostPID: Forbidden: cannot be set for a windows pod",
            ]
        );
        assert_eq!(
            errors_for(json!({"os": {"name": "plan9"}, "containers": []})),
            ["spec.os: Unsupported value: \"plan9\": supported values: \"linux\", \"windows\""]
        );
        assert_eq!(
            errors_for(json!({"os": {"name": ""}, "containers": []})),
            ["spec.os.name: Required value: cannot be empty"]
        );
    }

    #[test]
    fn host_process_containers_are_all_or_none() {
        let on_host = json!({"windowsOptions": {"hostProcess": true}});
        let containers = json!([{"name": "a", "securityContext": on_host}, {"name": "b"}]);
        assert_eq!(
            errors_for(json!({"hostNetwork": true, "containers": containers})),
            [
                "spec: Invalid value: \"\": If pod contains any hostProcess containers then all containers must be \
              HostProcess containers"
            ]
        );
    }
}
