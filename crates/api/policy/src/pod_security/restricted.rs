//! The checks of level `restricted` beyond those of `baseline`, in the order of their ids.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Volume;

use super::baseline::{self, has_user_namespace, is_allowed_seccomp_type};
use super::visit::{
    ContainerView, container_names_where, containers, describe_containers, describe_offenders,
    plural, quoted, quoted_set, violation,
};
use super::{Check, CheckFn, PodView, Violation};

pub(super) const CHECKS: &[Check] = &[
    check("allowPrivilegeEscalation", &[(8, escalation), (25, escalation_25)], &[]),
    check(
        "capabilities_restricted",
        &[(22, capabilities), (25, capabilities_25)],
        &["capabilities_baseline"],
    ),
    check("procMount_restricted", &[(35, baseline::proc_mount)], &["procMount"]),
    check("restrictedVolumes", &[(0, volumes)], &["hostPathVolumes"]),
    check("runAsNonRoot", &[(0, non_root), (35, non_root_35)], &[]),
    check("runAsUser", &[(23, user), (35, user_35)], &[]),
    check(
        "seccompProfile_restricted",
        &[(19, seccomp), (25, seccomp_25)],
        &["seccompProfile_baseline"],
    ),
];

const fn check(
    id: &'static str,
    versions: &'static [(u32, CheckFn)],
    overrides: &'static [&'static str],
) -> Check {
    Check { id, versions, overrides }
}

type CheckResult = Option<Violation>;

/// Windows pods are exempt from some checks, because validation forbids the fields that those
/// require.
fn is_windows(pod: &PodView<'_>) -> bool {
    pod.spec.os.as_ref().is_some_and(|os| os.name == "windows")
}

fn escalation(pod: &PodView<'_>) -> CheckResult {
    let names = container_names_where(pod.spec, |container| {
        let allowed = container.security.and_then(|context| context.allow_privilege_escalation);
        allowed != Some(false)
    });
    if names.is_empty() {
        return None;
    }
    let offenders = describe_containers(&names);
    let detail = format!("{offenders} must set securityContext.allowPrivilegeEscalation=false");
    violation("allowPrivilegeEscalation != false", detail)
}

fn escalation_25(pod: &PodView<'_>) -> CheckResult {
    if is_windows(pod) { None } else { escalation(pod) }
}

fn capabilities(pod: &PodView<'_>) -> CheckResult {
    let container_level = |container: &ContainerView<'_>| container.security?.capabilities.clone();
    let drops_all = |container: &ContainerView<'_>| {
        let dropped = container_level(container)
            .and_then(|capabilities| capabilities.drop)
            .unwrap_or_default();
        dropped.iter().any(|name| name == "ALL")
    };
    let added = |container: &ContainerView<'_>| -> Vec<String> {
        container_level(container)
            .and_then(|capabilities| capabilities.add)
            .unwrap_or_default()
            .into_iter()
            .filter(|name| name != "NET_BIND_SERVICE")
            .collect()
    };
    let mut details = Vec::new();
    let not_dropping_all = container_names_where(pod.spec, |container| !drops_all(container));
    if !not_dropping_all.is_empty() {
        let offenders = describe_containers(&not_dropping_all);
        details.push(format!("{offenders} must set securityContext.capabilities.drop=[\"ALL\"]"));
    }
    let adding = container_names_where(pod.spec, |container| !added(container).is_empty());
    if !adding.is_empty() {
        let forbidden: BTreeSet<String> =
            containers(pod.spec).flat_map(|container| added(&container)).collect();
        let offenders = describe_containers(&adding);
        let forbidden = quoted_set(&forbidden);
        details.push(format!(
            "{offenders} must not include {forbidden} in securityContext.capabilities.add"
        ));
    }
    if details.is_empty() {
        return None;
    }
    violation("unrestricted capabilities", details.join("; "))
}

fn capabilities_25(pod: &PodView<'_>) -> CheckResult {
    if is_windows(pod) { None } else { capabilities(pod) }
}

fn volumes(pod: &PodView<'_>) -> CheckResult {
    let forbidden: Vec<(&str, &str)> = pod
        .spec
        .volumes
        .iter()
        .flatten()
        .filter_map(|volume| Some((volume.name.as_str(), restricted_type(volume)?)))
        .collect();
    if forbidden.is_empty() {
        return None;
    }
    let types: BTreeSet<&str> = forbidden.iter().map(|(_, kind)| *kind).collect();
    let noun = plural(forbidden.len(), "volume", "volumes");
    let uses = plural(forbidden.len(), "uses", "use");
    let type_noun = plural(types.len(), "restricted volume type", "restricted volume types");
    let names = quoted(forbidden.iter().map(|(name, _)| *name));
    let detail = format!("{noun} {names} {uses} {type_noun} {}", quoted(types));
    violation("restricted volume types", detail)
}

/// The type of a volume if it is not allowed.
fn restricted_type(volume: &Volume) -> Option<&'static str> {
    let is_allowed = volume.config_map.is_some()
        || volume.csi.is_some()
        || volume.downward_api.is_some()
        || volume.empty_dir.is_some()
        || volume.ephemeral.is_some()
        || volume.image.is_some()
        || volume.persistent_volume_claim.is_some()
        || volume.projected.is_some()
        || volume.secret.is_some();
    if is_allowed {
        return None;
    }
    let types = [
        (volume.host_path.is_some(), "hostPath"),
        (volume.gce_persistent_disk.is_some(), "gcePersistentDisk"),
        (volume.aws_elastic_block_store.is_some(), "awsElasticBlockStore"),
        (volume.git_repo.is_some(), "gitRepo"),
        (volume.nfs.is_some(), "nfs"),
        (volume.iscsi.is_some(), "iscsi"),
        (volume.glusterfs.is_some(), "glusterfs"),
        (volume.rbd.is_some(), "rbd"),
        (volume.flex_volume.is_some(), "flexVolume"),
        (volume.cinder.is_some(), "cinder"),
        (volume.cephfs.is_some(), "cephfs"),
        (volume.flocker.is_some(), "flocker"),
        (volume.fc.is_some(), "fc"),
        (volume.azure_file.is_some(), "azureFile"),
        (volume.vsphere_volume.is_some(), "vsphereVolume"),
        (volume.quobyte.is_some(), "quobyte"),
        (volume.azure_disk.is_some(), "azureDisk"),
        (volume.photon_persistent_disk.is_some(), "photonPersistentDisk"),
        (volume.portworx_volume.is_some(), "portworxVolume"),
        (volume.scale_io.is_some(), "scaleIO"),
        (volume.storageos.is_some(), "storageos"),
    ];
    let mut present = types.into_iter().filter(|(is_set, _)| *is_set);
    Some(present.next().map_or("unknown", |(_, kind)| kind))
}

fn non_root(pod: &PodView<'_>) -> CheckResult {
    let security = pod.spec.security_context.as_ref();
    let pod_level = security.and_then(|security| security.run_as_non_root);
    let container_level = |container: &ContainerView<'_>| container.security?.run_as_non_root;
    let reason = "runAsNonRoot != true";
    let explicit =
        container_names_where(pod.spec, |container| container_level(container) == Some(false));
    if let Some(offenders) = describe_offenders(pod_level == Some(false), &explicit) {
        let detail = format!("{offenders} must not set securityContext.runAsNonRoot=false");
        return violation(reason, detail);
    }
    let implicit = container_names_where(pod.spec, |container| {
        container_level(container).is_none() && pod_level != Some(true)
    });
    if implicit.is_empty() {
        return None;
    }
    let offenders = describe_containers(&implicit);
    let detail = format!("pod or {offenders} must set securityContext.runAsNonRoot=true");
    violation(reason, detail)
}

fn non_root_35(pod: &PodView<'_>) -> CheckResult {
    if has_user_namespace(pod.spec) { None } else { non_root(pod) }
}

fn user(pod: &PodView<'_>) -> CheckResult {
    let security = pod.spec.security_context.as_ref();
    let pod_level = security.and_then(|security| security.run_as_user);
    let names = container_names_where(pod.spec, |container| {
        container.security.and_then(|context| context.run_as_user) == Some(0)
    });
    let offenders = describe_offenders(pod_level == Some(0), &names)?;
    let detail = format!("{offenders} must not set runAsUser=0");
    violation("runAsUser=0", detail)
}

fn user_35(pod: &PodView<'_>) -> CheckResult {
    if has_user_namespace(pod.spec) { None } else { user(pod) }
}

fn seccomp(pod: &PodView<'_>) -> CheckResult {
    if let Some(explicit) = baseline::seccomp(pod) {
        return Some(explicit);
    }
    let security = pod.spec.security_context.as_ref();
    let pod_level = security.and_then(|security| security.seccomp_profile.as_ref());
    if pod_level.is_some_and(|profile| is_allowed_seccomp_type(&profile.type_)) {
        return None;
    }
    let implicit = container_names_where(pod.spec, |container| {
        container.security.and_then(|context| context.seccomp_profile.as_ref()).is_none()
    });
    if implicit.is_empty() {
        return None;
    }
    let offenders = describe_containers(&implicit);
    violation(
        "seccompProfile",
        format!(
            "pod or {offenders} must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\""
        ),
    )
}

fn seccomp_25(pod: &PodView<'_>) -> CheckResult {
    if is_windows(pod) { None } else { seccomp(pod) }
}
