//! Reads the optional fields of nodes, pods and events.

use k8s_openapi::Metadata;
use k8s_openapi::api::core::v1::{
    Container, ContainerStateRunning, ContainerStateTerminated, ContainerStateWaiting,
    ContainerStatus, Event, Node, NodeCondition, Pod, PodCondition,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};

use crate::field_path::OrEmpty as _;
use crate::time::human_since;

pub fn name_of(object: &impl Metadata<Ty = ObjectMeta>) -> &str {
    object.metadata().name.or_empty()
}

pub fn namespace_of(object: &impl Metadata<Ty = ObjectMeta>) -> &str {
    object.metadata().namespace.or_empty()
}

/// A time in Unix milliseconds. `None` if the time is absent, or is Go's zero time.
pub fn unix_ms(time: Option<&Time>) -> Option<u64> {
    u64::try_from(time?.0.as_millisecond()).ok()
}

/// The time since `then` as kubectl prints it.
pub fn age(then: Option<&Time>, now_ms: u64) -> String {
    unix_ms(then).map_or_else(|| "<unknown>".to_owned(), |then| human_since(then, now_ms))
}

pub fn node_condition<'a>(node: &'a Node, type_: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.or_empty().iter().find(|it| it.type_ == type_)
}

pub fn true_node_condition<'a>(node: &'a Node, type_: &str) -> Option<&'a NodeCondition> {
    node_condition(node, type_).filter(|it| it.status == "True")
}

pub fn is_node_ready(node: &Node) -> bool {
    true_node_condition(node, "Ready").is_some()
}

/// The time of a node's last heartbeat in Unix milliseconds; 0 if it has sent none.
pub fn heartbeat_ms(node: &Node) -> u64 {
    let ready = node_condition(node, "Ready");
    unix_ms(ready.and_then(|it| it.last_heartbeat_time.as_ref())).unwrap_or(0)
}

pub fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|it| it.unschedulable == Some(true))
}

pub fn pod_condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.or_empty().iter().find(|it| it.type_ == type_)
}

pub fn has_pod_condition(pod: &Pod, type_: &str) -> bool {
    pod_condition(pod, type_).is_some_and(|it| it.status == "True")
}

pub fn is_pod_ready(pod: &Pod) -> bool {
    has_pod_condition(pod, "Ready")
}

pub fn containers(pod: &Pod) -> &[Container] {
    pod.spec.as_ref().map(|it| it.containers.as_slice()).unwrap_or_default()
}

pub fn init_containers(pod: &Pod) -> &[Container] {
    pod.spec.as_ref().map(|it| it.init_containers.or_empty()).unwrap_or_default()
}

pub fn container_statuses(pod: &Pod) -> &[ContainerStatus] {
    pod.status.as_ref().map(|it| it.container_statuses.or_empty()).unwrap_or_default()
}

pub fn init_container_statuses(pod: &Pod) -> &[ContainerStatus] {
    pod.status.as_ref().map(|it| it.init_container_statuses.or_empty()).unwrap_or_default()
}

pub fn waiting(container: &ContainerStatus) -> Option<&ContainerStateWaiting> {
    container.state.as_ref()?.waiting.as_ref()
}

pub fn running(container: &ContainerStatus) -> Option<&ContainerStateRunning> {
    container.state.as_ref()?.running.as_ref()
}

pub fn terminated(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.state.as_ref()?.terminated.as_ref()
}

/// The terminated state of the container's previous run.
pub fn last_terminated(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container.last_state.as_ref()?.terminated.as_ref()
}

pub fn is_warning(event: &Event) -> bool {
    event.type_.or_empty() == "Warning"
}

/// When an event last occurred, in Unix milliseconds.
pub fn last_seen_ms(event: &Event) -> Option<u64> {
    let in_series = event.series.as_ref().and_then(|it| it.last_observed_time.as_ref());
    let time = in_series
        .map(|it| it.0)
        .or(event.last_timestamp.as_ref().map(|it| it.0))
        .or(event.event_time.as_ref().map(|it| it.0))?;
    u64::try_from(time.as_millisecond()).ok()
}

/// The newest event that satisfies a condition.
pub fn newest(events: &[Event], is_wanted: impl Fn(&Event) -> bool) -> Option<&Event> {
    let wanted = events.iter().filter(|event| is_wanted(event));
    // Timestamps only have whole seconds, so the revision orders the events within one second.
    wanted.max_by_key(|event| {
        (last_seen_ms(event), event.metadata.resource_version.or_empty().parse::<u64>().ok())
    })
}
