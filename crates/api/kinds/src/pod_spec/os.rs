//! Validation that depends on the pod's operating system. Nodes run Linux, so a pod for `windows`
//! never starts, but it is validated as strictly as upstream does.

use k8s_openapi::api::core::v1::{PodSpec, SecurityContext, WindowsSecurityContextOptions};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::names;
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

const MAX_CREDENTIAL_SPEC_KIB: usize = 64;
const MAX_DOMAIN_BYTES: usize = 255;
const MAX_USER_BYTES: usize = 104;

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
    let ephemeral = spec
        .ephemeral_containers
        .or_empty()
        .iter()
        .enumerate()
        .map(|(i, container)| ("ephemeralContainers", i, container.security_context.as_ref()));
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
        ("shareProcessNamespace", spec.share_process_namespace.is_some()),
    ] {
        if is_set {
            errors.forbidden(path.child(field), detail);
        }
    }
}

/// If any container is a Windows HostProcess container, all must be, and the pod must use the host
/// network.
fn validate_host_process(errors: &mut Errors, path: &Path<'_>, spec: &PodSpec) {
    let pod_level = spec
        .security_context
        .as_ref()
        .and_then(|context| context.windows_options.as_ref()?.host_process);
    let mut container_count = 0;
    let mut host_process_count = 0;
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

pub fn validate_windows_options(
    errors: &mut Errors,
    path: &Path<'_>,
    options: &WindowsSecurityContextOptions,
) {
    if let Some(name) = &options.gmsa_credential_spec_name {
        errors.check(path.child("gmsaCredentialSpecName"), name, names::dns1123_subdomain);
    }
    if let Some(spec) = options.gmsa_credential_spec.as_deref() {
        let path = path.child("gmsaCredentialSpec");
        if spec.is_empty() {
            errors.invalid(path, spec, "gmsaCredentialSpec cannot be an empty string");
        } else if spec.len() > MAX_CREDENTIAL_SPEC_KIB << 10 {
            let detail =
                format!("gmsaCredentialSpec size must be under {MAX_CREDENTIAL_SPEC_KIB} KiB");
            errors.invalid(path, spec, detail);
        }
    }
    if let Some(name) = &options.run_as_user_name {
        errors.check(path.child("runAsUserName"), name, windows_user_name);
    }
}

/// The errors of a Windows account name, which is `user` or `domain\user`.
fn windows_user_name(name: &str) -> Vec<String> {
    let (domain, user) = match name.split_once('\\') {
        Some((domain, user)) => (Some(domain), user),
        None => (None, name),
    };
    let malformed = if name.is_empty() {
        "cannot be an empty string"
    } else if name.contains(|c: char| c.is_ascii_control()) {
        "cannot contain control characters"
    } else if user.contains('\\') {
        "cannot contain more than one backslash"
    } else {
        ""
    };
    if !malformed.is_empty() {
        return vec![format!("runAsUserName {malformed}")];
    }
    let mut problems = Vec::new();
    if let Some(domain) = domain {
        if domain.len() > MAX_DOMAIN_BYTES {
            let limit = MAX_DOMAIN_BYTES + 1;
            problems.push(format!("Domain length must be under {limit} characters"));
        }
        if !is_windows_domain(domain) {
            problems.push("Domain doesn't match the NetBios nor the DNS format".to_owned());
        }
    }
    if user.is_empty() {
        problems.push("User cannot be empty".to_owned());
    } else if user.len() > MAX_USER_BYTES {
        problems.push(format!("User length must not be longer than {MAX_USER_BYTES} characters"));
    } else if user.chars().all(|c| matches!(c, '.' | ' ')) {
        problems.push("User cannot contain only periods or spaces".to_owned());
    }
    const RESERVED: &str = r#""/\:;|=,+*?<>@[]"#;
    if user.contains(|c| RESERVED.contains(c)) {
        problems.push(format!("User cannot contain the following characters: {RESERVED}"));
    }
    problems.iter().map(|problem| format!("runAsUserName's {problem}")).collect()
}

/// Whether `domain` is a NetBIOS name or a DNS name.
fn is_windows_domain(domain: &str) -> bool {
    let is_net_bios = (1..=15).contains(&domain.chars().count())
        && !domain.starts_with('.')
        && !domain.contains(|c| r#"\/:*?"<>|"#.contains(c));
    let is_label = |label: &str| names::dns1123_label(&label.to_ascii_lowercase()).is_empty();
    is_net_bios || domain.split('.').all(is_label)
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
