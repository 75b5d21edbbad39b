//! Explains why a Service does not answer. A request is followed through these steps:
//!
//! ```text
//! a port of the Service ─▶ its ready pods ─▶ their NetworkPolicies ─▶ a connection to their port
//! ```

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Probe, Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::sidecars::{long_running_containers, long_running_ports};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_client::typed::{
    external_address, is_pod_ready, is_warning, name_of, namespace_of, service_ports, service_type,
};
use kontiki_findings::service::{
    self, NO_SELECTOR_REMEDY, TARGET_PORT_REMEDY, protocol_of, target_port,
};

use super::connection::{self, Attempt, Protocol};
use super::network_policy::{self, Client, Destination};
use super::reader::{Reader, core, newest};
use super::trace::Trace;
use super::{Cause, Explanation, pod, workload};

/// The maximum number of pods that are searched for one that nearly matches the selector.
const MAX_COMPARED_PODS: usize = 500;
/// The number of ports that one explanation follows. They are tried at the same time.
pub const MAX_TRACES: usize = 8;
/// The number of pods that are tried for each port, at the same time.
const MAX_TRIED_PODS: usize = 3;

/// A Service, with everything that can be found out about it without connecting to its pods.
pub struct Inspected {
    pub service: Service,
    pub explanation: Explanation,
    endpoints: Endpoints,
}

enum Endpoints {
    /// The pods that get requests, the newest first.
    Pods(Vec<Pod>),
    /// The number of ready addresses of a Service without a selector, if it can be read.
    Addresses(Option<usize>),
}

pub async fn explain(
    reader: &Reader<'_>,
    service: Service,
    client: &Client<'_>,
) -> Result<Explanation> {
    let inspected = inspect(reader, service).await?;
    let service = &inspected.service;
    let ports: &[ServicePort] =
        if service_type(service) == "ExternalName" { &[] } else { service_ports(service) };
    if ports.len() > MAX_TRACES {
        reader.add_note(format!("only {MAX_TRACES} of {} ports were tried", ports.len()));
    }
    let mut traces = Vec::new();
    for port in ports.iter().take(MAX_TRACES) {
        let trace = Trace::new(format!("{}:{}", name_of(service), port.port));
        // A port's name is only a convention, so it does not justify sending a request.
        let protocol = match port.app_protocol.or_empty() {
            "http" => Protocol::Http,
            "https" => Protocol::Tls,
            _ => Protocol::Tcp,
        };
        traces.push(inspected.follow(reader, port, protocol, client, trace));
    }
    let traces = join_all(traces).await;
    let mut explanation = inspected.explanation;
    explanation.add_traces(traces);
    explanation.causes.extend(no_external_address(reader, &inspected.service).await);
    Ok(explanation)
}

pub async fn inspect(reader: &Reader<'_>, service: Service) -> Result<Inspected> {
    let name = name_of(&service);
    let spec = service.spec.as_ref();
    let selector = spec.and_then(|it| it.selector.as_ref()).filter(|it| !it.is_empty());
    let (explanation, endpoints) = if service_type(&service) == "ExternalName" {
        let target = spec.map_or("", |it| it.external_name.or_empty());
        let state = format!("services/{name} is a DNS alias of {target}");
        (Explanation::of_state(state, Vec::new()), Endpoints::Addresses(None))
    } else if let Some(labels) = selector {
        with_selector(reader, &service, labels).await?
    } else {
        without_selector(reader, &service).await
    };
    Ok(Inspected { service, explanation, endpoints })
}

impl Inspected {
    /// Continues a trace from one of the Service's ports.
    pub async fn follow(
        &self,
        reader: &Reader<'_>,
        port: &ServicePort,
        protocol: Protocol,
        client: &Client<'_>,
        mut trace: Trace,
    ) -> Trace {
        let name = name_of(&self.service);
        let number = port.port;
        let target = match &port.target_port {
            Some(IntOrString::String(name)) => format!("the port named {name:?}"),
            Some(IntOrString::Int(target)) => format!("port {target}"),
            None => format!("port {number}"),
        };
        trace.pass("Service", format!("Port {number} of Service {name} leads to {target}."));
        let destinations = self.destinations(port, &mut trace);
        let Some(first) = destinations.first().copied() else {
            let unready = self.explanation.pod.as_ref();
            trace.causes.extend(unready.and_then(|pod| undeclared_target_port(name, port, pod)));
            return trace;
        };
        for destination in &destinations {
            // Pods with the same labels have the same policies.
            let is_first = std::ptr::eq(destination.pod, first.pod);
            if is_first || destination.pod.metadata.labels != first.pod.metadata.labels {
                network_policy::check(reader, client, *destination, &mut trace).await;
            }
        }
        if first.protocol != "TCP" {
            let message =
                format!("A {} port cannot be tried without sending data.", first.protocol);
            trace.unknown("Pod", message);
            trace.causes.extend(undeclared_target_port(name, port, first.pod));
            return trace;
        }
        // The pods are tried even behind a policy that blocks, because they may fail as well.
        let mut attempts = Vec::new();
        for destination in &destinations {
            attempts.push(connection::attempt(reader, destination.pod, destination.port, protocol));
        }
        let mut is_tried = false;
        for attempt in join_all(attempts).await {
            is_tried |= !matches!(attempt, Attempt::NotMade(_));
            match attempt {
                Attempt::Succeeded(message) => trace.pass("Pod", message),
                Attempt::Failed(cause) if trace.has_failed_at("Pod") => {
                    trace.stop("Pod", cause.summary);
                }
                Attempt::Failed(cause) => trace.fail("Pod", cause),
                Attempt::Inconclusive(message) | Attempt::NotMade(message) => {
                    trace.unknown("Pod", message);
                }
            }
        }
        if !is_tried {
            trace.causes.extend(undeclared_target_port(name, port, first.pod));
        }
        trace
    }

    /// Adds the step for the endpoints of a port, and returns those that are tried.
    fn destinations<'a>(
        &'a self,
        port: &'a ServicePort,
        trace: &mut Trace,
    ) -> Vec<Destination<'a>> {
        const STAGE: &str = "Endpoints";
        let pods = match &self.endpoints {
            Endpoints::Pods(pods) => pods,
            Endpoints::Addresses(n_ready) => {
                match n_ready {
                    Some(0) => trace.stop(STAGE, "The Service has no ready endpoints."),
                    Some(_) => trace.unknown(
                        STAGE,
                        "The Service has no selector, so its endpoints are not tried.",
                    ),
                    None => trace.unknown(STAGE, "The endpoints cannot be read."),
                }
                return Vec::new();
            }
        };
        let protocol = protocol_of(port);
        let mut destinations =
            Vec::from_iter(pods.iter().filter_map(|pod| {
                Some(Destination { pod, port: target_port(port, pod)?, protocol })
            }));
        match destinations.len() {
            0 if pods.is_empty() => trace.stop(STAGE, "No pod of the Service is ready."),
            0 => trace.stop(STAGE, "No ready pod has a port with that name."),
            1 => trace.pass(STAGE, "1 pod gets the requests."),
            n @ ..=MAX_TRIED_PODS => trace.pass(STAGE, format!("{n} pods get the requests.")),
            n => trace.pass(
                STAGE,
                format!("{n} pods get the requests. The newest {MAX_TRIED_PODS} are tried."),
            ),
        }
        destinations.truncate(MAX_TRIED_PODS);
        destinations
    }
}

async fn with_selector(
    reader: &Reader<'_>,
    service: &Service,
    labels: &BTreeMap<String, String>,
) -> Result<(Explanation, Endpoints)> {
    let name = name_of(service);
    let selector = LabelSelector::from_map(labels);
    let pods = workload::active_pods(reader, namespace_of(service), &selector).await?;
    let n_pods = pods.len();
    let n_ready = pods.iter().filter(|it| is_pod_ready(it)).count();
    let mut causes = Vec::new();
    if pods.is_empty() {
        causes.push(no_pods(reader, service, labels).await);
    } else {
        let ports = service_ports(service).iter();
        causes.extend(ports.filter_map(|port| missing_named_port(name, port, &pods)));
    }
    let publishes_all =
        service.spec.as_ref().is_some_and(|it| it.publish_not_ready_addresses == Some(true));
    let has_address = |pod: &Pod| pod.status.as_ref().is_some_and(|it| it.pod_ip.is_some());
    let serving = pods.iter().filter(|pod| is_pod_ready(pod) || publishes_all && has_address(pod));
    let mut serving = Vec::from_iter(serving.cloned());
    serving.sort_by(|a, b| b.metadata.creation_timestamp.cmp(&a.metadata.creation_timestamp));
    let pod = workload::unhealthy_pod(pods, reader.now_ms);
    if let Some(pod) = &pod {
        causes.extend(pod::causes(reader, pod).await);
    }
    let state = format!("services/{name}: {n_ready} of {n_pods} pods ready");
    Ok((Explanation { pod, ..Explanation::of_state(state, causes) }, Endpoints::Pods(serving)))
}

async fn without_selector(reader: &Reader<'_>, service: &Service) -> (Explanation, Endpoints) {
    let namespace = namespace_of(service);
    let name = name_of(service);
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
    let query = format!("?labelSelector=kubernetes.io%2Fservice-name%3D{name}");
    let Some(slices) = reader.list::<EndpointSlice>(&slices, &query).await else {
        let state = format!("services/{name} has no selector");
        return (Explanation::of_state(state, Vec::new()), Endpoints::Addresses(None));
    };
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.or_empty());
    let n_ready = endpoints
        .filter(|it| it.conditions.as_ref().and_then(|all| all.ready) != Some(false))
        .count();
    let cause =
        (n_ready == 0).then(|| Cause::new(service::no_selector(name)).remedy(NO_SELECTOR_REMEDY));
    let state = format!("services/{name} has no selector (ready endpoints: {n_ready})");
    (Explanation::of_state(state, Vec::from_iter(cause)), Endpoints::Addresses(Some(n_ready)))
}

async fn no_external_address(reader: &Reader<'_>, service: &Service) -> Option<Cause> {
    if service_type(service) != "LoadBalancer" || external_address(service).is_some() {
        return None;
    }
    let events = reader.events(&service.metadata).await;
    let warning = newest(&events, is_warning);
    let cause = Cause::new(format!("Service {} has no external address yet.", name_of(service)));
    Some(cause.detail(warning.map_or("", |it| it.message.or_empty())))
}

async fn no_pods(
    reader: &Reader<'_>,
    service: &Service,
    labels: &BTreeMap<String, String>,
) -> Cause {
    let namespace = namespace_of(service);
    let name = name_of(service);
    let (summary, remedy) = service::no_pods(namespace, name, &LabelSelector::from_map(labels));
    let query = format!("?limit={MAX_COMPARED_PODS}");
    let pods = reader.list::<Pod>(&core(namespace, "pods"), &query).await;
    let detail = near_miss(labels, &pods.unwrap_or_default()).unwrap_or_default();
    Cause::new(summary).detail(detail).remedy(remedy)
}

/// Describes the pod that has most of a selector's labels, if any pod has one of them.
fn near_miss(selector: &BTreeMap<String, String>, pods: &[Pod]) -> Option<String> {
    let differences = |pod: &Pod| -> Vec<String> {
        let labels = pod.metadata.labels.as_ref();
        let described =
            selector.iter().filter_map(|(key, wanted)| match labels.and_then(|it| it.get(key)) {
                Some(value) if value == wanted => None,
                Some(value) => Some(format!("{key}={value}")),
                None => Some(format!("no label {key}")),
            });
        described.collect()
    };
    let candidates = pods.iter().map(|pod| (name_of(pod), differences(pod)));
    let (pod, differences) = candidates.min_by_key(|(_, differences)| differences.len())?;
    let is_near = (1..selector.len()).contains(&differences.len());
    is_near.then(|| format!("Pod {pod} comes closest, but has {}.", differences.join(" and ")))
}

fn missing_named_port(service: &str, port: &ServicePort, pods: &[Pod]) -> Option<Cause> {
    let summary = service::missing_named_port(service, port, pods)?;
    let declared = pods.iter().filter_map(|pod| pod.spec.as_ref()).flat_map(long_running_ports);
    let names = BTreeSet::from_iter(declared.filter_map(|it| it.name.as_deref()));
    let detail = match Vec::from_iter(names).join(", ").as_str() {
        "" => String::new(),
        names => format!("The pods' ports are named {names}."),
    };
    Some(Cause::new(summary).detail(detail).remedy(TARGET_PORT_REMEDY))
}

/// Guesses whether the target port is wrong, for a port that cannot be tried. A pod need not
/// declare a numeric port, so the port is only suspect if the pod declares other ports and no probe
/// uses it.
fn undeclared_target_port(service: &str, port: &ServicePort, pod: &Pod) -> Option<Cause> {
    let spec = pod.spec.as_ref()?;
    let number = port.port;
    let target = target_port(port, pod)?;
    let numbers = BTreeSet::from_iter(long_running_ports(spec).map(|it| it.container_port));
    let target_port = IntOrString::Int(target);
    let uses_target = |probe: &Probe| {
        probe.http_get.as_ref().is_some_and(|it| it.port == target_port)
            || probe.tcp_socket.as_ref().is_some_and(|it| it.port == target_port)
    };
    let mut probes = long_running_containers(spec).filter_map(|it| it.readiness_probe.as_ref());
    if numbers.is_empty() || numbers.contains(&target) || probes.any(uses_target) {
        return None;
    }
    let numbers = Vec::from_iter(numbers.iter().map(i32::to_string)).join(", ");
    let summary = format!(
        "Port {number} of Service {service} may lead nowhere: it targets port {target}, but the \
         pods declare {numbers}."
    );
    Some(Cause::new(summary).remedy(TARGET_PORT_REMEDY))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn target_port_may_belong_to_a_sidecar_but_not_to_an_init_container() {
        let ports = |name: &str| json!([{"name": name, "containerPort": 8080}]);
        let pod = json!({"spec": {"containers": [], "initContainers": [
            {"name": "a", "ports": ports("setup")},
            {"name": "b", "ports": ports("proxy"), "restartPolicy": "Always"},
        ]}});
        let pods: [Pod; 1] = [kontiki_base::json::from_value(&pod).unwrap()];
        let is_missing = |name: &str| {
            let target_port = Some(IntOrString::String(name.to_owned()));
            let port = ServicePort { port: 80, target_port, ..ServicePort::default() };
            missing_named_port("web", &port, &pods).is_some()
        };
        assert!(is_missing("setup"));
        assert!(!is_missing("proxy"));
    }
}
