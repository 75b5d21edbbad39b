//! Validation that depends on the pod's operating system. Nodes run Linux, so a pod for `windows` never starts, but it is
//! validated as strictly as upstream does.

use k8s_openapi::api::core::v1::{PodSpec, SecurityContext};
use kontiki_apimachinery::field_path::{Errors, Given, Path, to_value};
use serde_json::Value;

/// Fields of a pod's security context that windows does not have.
const POD_CONTEXT: &[&str] = &[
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
/// Fields of a container's.
const CONTAINER_CONTEXT: &[&str] = &[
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

/// Checks the name at `at.os`, and the fields that the system has not.
pub fn validate(errors: &mut Errors, at: &Path<'_>, spec: &PodSpec) {
    host_process(errors, at, spec);
    let Some(os) = &spec.os else { return };
    match os.name.as_str() {
        "" => errors.required(at.child("os.name"), "cannot be empty"),
        "linux" => linux(errors, at, spec),
        "windows" => windows(errors, at, spec),
        name => errors.not_supported(at.child("os"), name, &["linux", "windows"]),
    }
}

/// Each container's security context, with its path.
fn each_context<'a>(
    spec: &'a PodSpec,
    at: &Path<'_>,
    mut look: impl FnMut(&Path<'_>, Option<&'a SecurityContext>),
) {
    let init = spec.init_containers.given().iter();
    let init = init.map(|it| it.security_context.as_ref()).enumerate();
    let regular = spec.containers.iter();
    let regular = regular.map(|it| it.security_context.as_ref()).enumerate();
    let ephemeral = spec.ephemeral_containers.given().iter();
    let ephemeral = ephemeral.map(|it| it.security_context.as_ref()).enumerate();
    let all = (init.map(|it| ("initContainers", it)))
        .chain(regular.map(|it| ("containers", it)))
        .chain(ephemeral.map(|it| ("ephemeralContainers", it)));
    for (name, (i, context)) in all {
        let list = at.child(name);
        let item = list.index(i);
        look(&item.child("securityContext"), context);
    }
}

fn linux(errors: &mut Errors, at: &Path<'_>, spec: &PodSpec) {
    let detail = "windows options cannot be set for a linux pod";
    let of_pod = spec.security_context.as_ref();
    if of_pod.is_some_and(|context| context.windows_options.is_some()) {
        errors.forbidden(at.child("securityContext.windowsOptions"), detail);
    }
    each_context(spec, at, |at, context| {
        if context.is_some_and(|context| context.windows_options.is_some()) {
            errors.forbidden(at.child("windowsOptions"), detail);
        }
    });
}

fn windows(errors: &mut Errors, at: &Path<'_>, spec: &PodSpec) {
    let detail = "cannot be set for a windows pod";
    let mut refuse = |at: &Path<'_>, context: &Value, fields: &[&str]| {
        for field in fields.iter().filter(|field| context.get(**field).is_some()) {
            errors.forbidden(at.child(field), detail);
        }
    };
    refuse(
        &at.child("securityContext"),
        &to_value(&spec.security_context),
        POD_CONTEXT,
    );
    each_context(spec, at, |at, context| {
        refuse(at, &to_value(&context), CONTAINER_CONTEXT);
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
            errors.forbidden(at.child(field), detail);
        }
    }
}

/// Containers that are processes of a windows host: all or none, and with its network.
fn host_process(errors: &mut Errors, at: &Path<'_>, spec: &PodSpec) {
    let of_pod = spec.security_context.as_ref();
    let of_pod = of_pod.and_then(|context| context.windows_options.as_ref()?.host_process);
    let (mut n_all, mut n_on_host) = (0, 0);
    each_context(spec, at, |at, context| {
        let own = context.and_then(|context| context.windows_options.as_ref()?.host_process);
        n_all += 1;
        n_on_host += usize::from(own.or(of_pod) == Some(true));
        if let (Some(of_pod), Some(own)) = (of_pod, own)
            && own != of_pod
        {
            let at = at.child("windowsOptions.hostProcess");
            let detail = format!(
                "pod hostProcess value must be identical if both are specified, was {of_pod}"
            );
            errors.invalid(at, own, detail);
        }
    });
    if n_on_host == 0 {
        return;
    }
    if n_on_host != n_all {
        let detail = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.invalid(*at, "", detail);
    }
    if spec.host_network != Some(true) {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.invalid(at.child("hostNetwork"), false, detail);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn said(spec: Value) -> Vec<String> {
        let mut errors = Errors::default();
        let spec = serde_json::from_value(spec).unwrap();
        validate(&mut errors, &Path::root("spec"), &spec);
        errors.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn each_system_has_its_own_fields() {
        let container = json!({"name": "c", "securityContext": {
            "privileged": true, "windowsOptions": {"runAsUserName": "u"}}});
        assert_eq!(said(json!({"containers": [container]})), [""; 0]);
        assert_eq!(
            said(json!({"os": {"name": "linux"}, "containers": [container]})),
            [
                "spec.containers[0].securityContext.windowsOptions: Forbidden: windows options cannot be set for a \
              linux pod"
            ]
        );
        assert_eq!(
            said(json!({"os": {"name": "windows"}, "hostPID": true, "containers": [container]})),
            [
                "spec.containers[0].securityContext.privileged: Forbidden: cannot be set for a windows pod",
                "spec.hostPID: Forbidden: cannot be set for a windows pod",
            ]
        );
        assert_eq!(
            said(json!({"os": {"name": "plan9"}, "containers": []})),
            ["spec.os: Unsupported value: \"plan9\": supported values: \"linux\", \"windows\""]
        );
        assert_eq!(
            said(json!({"os": {"name": ""}, "containers": []})),
            ["spec.os.name: Required value: cannot be empty"]
        );
    }

    #[test]
    fn processes_of_a_host_are_all_or_none() {
        let on_host = json!({"windowsOptions": {"hostProcess": true}});
        let containers = json!([{"name": "a", "securityContext": on_host}, {"name": "b"}]);
        assert_eq!(
            said(json!({"hostNetwork": true, "containers": containers})),
            [
                "spec: Invalid value: \"\": If pod contains any hostProcess containers then all containers must be \
              HostProcess containers"
            ]
        );
    }
}
