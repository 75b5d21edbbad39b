//! Why a Service has no endpoints: its selector matches no pod, its pods are not ready, or they
//! lack its target port.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use k8s_openapi::api::core::v1::{ContainerPort, Pod, Probe, Service, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::sidecars::long_running_containers;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_client::typed::{
    external_address, is_pod_ready, is_warning, name_of, namespace_of, service_ports, service_type,
};

use super::reader::{Reader, core, newest};
use super::{Cause, Explanation, pod, workload};

/// The number of pods among which a near miss of the selector is sought.
const MAX_COMPARED_PODS: usize = 500;

pub async fn explain(reader: &Reader<'_>, service: &Service) -> Result<Explanation> {
    let (namespace, name, spec) = (namespace_of(service), name_of(service), service.spec.as_ref());
    if service_type(service) == "ExternalName" {
        let target = spec.map_or("", |it| it.external_name.or_empty());
        let state = format!("services/{name} is a DNS alias of {target}");
        return Ok(Explanation::of_state(state, Vec::new()));
    }
    let Some(labels) = spec.and_then(|it| it.selector.as_ref()).filter(|it| !it.is_empty()) else {
        return Ok(without_selector(reader, service).await);
    };
    let selector = LabelSelector::from_map(labels);
    let pods = workload::active_pods(reader, namespace, &selector).await?;
    let (n_pods, n_ready) = (pods.len(), pods.iter().filter(|it| is_pod_ready(it)).count());
    let mut causes = Vec::new();
    if pods.is_empty() {
        causes.push(no_pods(reader, service, labels).await);
    } else {
        let ports = service_ports(service).iter();
        causes.extend(ports.filter_map(|port| missing_target_port(name, port, &pods)));
    }
    let pod = workload::unhealthy_pod(pods, reader.now_ms);
    if let Some(pod) = &pod {
        causes.extend(pod::causes(reader, pod).await);
    }
    if service_type(service) == "LoadBalancer" && external_address(service).is_none() {
        let events = reader.events(&service.metadata).await;
        let warning = newest(&events, is_warning);
        let cause = Cause::new(format!("Service {name} has no external address yet."));
        causes.push(cause.detail(warning.map_or("", |it| it.message.or_empty())));
    }
    Ok(Explanation {
        causes,
        workload: vec![format!("services/{name}: {n_ready} of {n_pods} pods ready")],
        pod,
        ..Explanation::default()
    })
}

async fn without_selector(reader: &Reader<'_>, service: &Service) -> Explanation {
    let (namespace, name) = (namespace_of(service), name_of(service));
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
    let query = format!("?labelSelector=kubernetes.io%2Fservice-name%3D{name}");
    let Some(slices) = reader.list::<EndpointSlice>(&slices, &query).await else {
        return Explanation::of_state(format!("services/{name} has no selector"), Vec::new());
    };
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.or_empty());
    let n_ready = endpoints
        .filter(|it| it.conditions.as_ref().and_then(|all| all.ready) != Some(false))
        .count();
    let cause = (n_ready == 0).then(|| {
        Cause::new(format!("Service {name} has neither a selector nor ready endpoints."))
            .remedy("Add `spec.selector`, or create an EndpointSlice for it.")
    });
    let state = format!("services/{name} has no selector; ready endpoints: {n_ready}");
    Explanation::of_state(state, Vec::from_iter(cause))
}

async fn no_pods(
    reader: &Reader<'_>,
    service: &Service,
    labels: &BTreeMap<String, String>,
) -> Cause {
    let (namespace, name) = (namespace_of(service), name_of(service));
    let selector = LabelSelector::from_map(labels);
    let cause = Cause::new(format!(
        "The selector of Service {name}, {selector}, matches no running pod in namespace {namespace}."
    ));
    let query = format!("?limit={MAX_COMPARED_PODS}");
    let pods = reader.list::<Pod>(&core(namespace, "pods"), &query).await;
    cause
        .detail(near_miss(labels, &pods.unwrap_or_default()).unwrap_or_default())
        .remedy(format!("Compare it with `kubectl get pods -n {namespace} --show-labels`."))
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

/// A port that is given by number need not be declared, so it is only suspect if the pods declare
/// others and no probe uses it.
fn missing_target_port(service: &str, port: &ServicePort, pods: &[Pod]) -> Option<Cause> {
    let all = || pods.iter().filter_map(|pod| pod.spec.as_ref()).flat_map(long_running_containers);
    let declared: Vec<&ContainerPort> = all().flat_map(|it| it.ports.or_empty()).collect();
    let (number, target_port) = (port.port, port.target_port.as_ref()?);
    let remedy = "Set `targetPort` to the port on which the program listens.";
    let target = match target_port {
        IntOrString::Int(target) => *target,
        IntOrString::String(name) => {
            let is_declared = declared.iter().any(|it| it.name.as_ref() == Some(name));
            let summary = format!(
                "Port {number} of Service {service} has no endpoints: no pod has a port named {name:?}."
            );
            return (!is_declared).then(|| Cause::new(summary).remedy(remedy));
        }
    };
    let numbers = BTreeSet::from_iter(declared.iter().map(|it| it.container_port));
    if numbers.contains(&target) {
        return None;
    }
    let uses_target = |probe: &Probe| {
        probe.http_get.as_ref().is_some_and(|it| it.port == *target_port)
            || probe.tcp_socket.as_ref().is_some_and(|it| it.port == *target_port)
    };
    let is_probed = all().filter_map(|it| it.readiness_probe.as_ref()).any(uses_target);
    let numbers = Vec::from_iter(numbers.iter().map(i32::to_string)).join(", ");
    (!is_probed && !numbers.is_empty()).then(|| {
        Cause::new(format!(
            "Port {number} of Service {service} may lead nowhere: it targets port {target}, but the pods declare {numbers}."
        ))
        .remedy(remedy)
    })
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
            missing_target_port("web", &port, &pods).is_some()
        };
        assert!(is_missing("setup"));
        assert!(!is_missing("proxy"));
    }
}
