//! What the checks share: iteration over all containers of a pod, and the formatting of lists.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Container, ContainerPort, Lifecycle, PodSpec, Probe, SecurityContext,
};

use super::Violation;

/// The fields that the checks read from a regular, init or ephemeral container.
pub struct ContainerView<'a> {
    pub name: &'a str,
    pub security: Option<&'a SecurityContext>,
    pub ports: &'a [ContainerPort],
    pub probes: [Option<&'a Probe>; 3],
    pub lifecycle: Option<&'a Lifecycle>,
}

impl<'a> From<&'a Container> for ContainerView<'a> {
    fn from(container: &'a Container) -> Self {
        Self {
            name: &container.name,
            security: container.security_context.as_ref(),
            ports: container.ports.as_deref().unwrap_or_default(),
            probes: [
                container.liveness_probe.as_ref(),
                container.readiness_probe.as_ref(),
                container.startup_probe.as_ref(),
            ],
            lifecycle: container.lifecycle.as_ref(),
        }
    }
}

/// The init, regular and ephemeral containers, in that order.
pub fn containers(spec: &PodSpec) -> impl Iterator<Item = ContainerView<'_>> {
    let ephemeral = spec.ephemeral_containers.iter().flatten().map(|container| ContainerView {
        name: &container.name,
        security: container.security_context.as_ref(),
        ports: container.ports.as_deref().unwrap_or_default(),
        probes: [
            container.liveness_probe.as_ref(),
            container.readiness_probe.as_ref(),
            container.startup_probe.as_ref(),
        ],
        lifecycle: container.lifecycle.as_ref(),
    });
    let init = spec.init_containers.iter().flatten().map(ContainerView::from);
    init.chain(spec.containers.iter().map(ContainerView::from)).chain(ephemeral)
}

/// The names of the containers that satisfy `predicate`.
pub fn container_names_where<'a>(
    spec: &'a PodSpec,
    predicate: impl Fn(&ContainerView<'a>) -> bool,
) -> Vec<&'a str> {
    containers(spec).filter(predicate).map(|container| container.name).collect()
}

/// Formats items as `"a", "b"`.
pub fn quoted<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| format!("\"{item}\"")).collect();
    items.join(", ")
}

pub fn quoted_set(items: &BTreeSet<String>) -> String {
    quoted(items.iter().map(String::as_str))
}

/// Formats names as `container "a"` or `containers "a", "b"`.
pub fn describe_containers(names: &[&str]) -> String {
    let noun = plural(names.len(), "container", "containers");
    format!("{noun} {}", quoted(names.iter().copied()))
}

/// Names the offenders, such as `pod and container "a"`, or returns `None` if there are none.
pub fn describe_offenders(pod: bool, containers: &[&str]) -> Option<String> {
    let mut offenders = Vec::new();
    if pod {
        offenders.push("pod".to_owned());
    }
    if !containers.is_empty() {
        offenders.push(describe_containers(containers));
    }
    (!offenders.is_empty()).then(|| offenders.join(" and "))
}

pub const fn plural<'a>(count: usize, singular: &'a str, plural_form: &'a str) -> &'a str {
    if count == 1 { singular } else { plural_form }
}

pub fn violation(reason: &str, detail: String) -> Option<Violation> {
    Some(Violation { reason: reason.to_owned(), detail })
}
