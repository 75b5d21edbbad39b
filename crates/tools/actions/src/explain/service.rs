//! Why a Service has no endpoints: its selector matches no pod, its pods are not ready, or they lack its target port.

use anyhow::Result;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_client::json::{items, text};
use kontiki_client::pod_problems::is_ready;
use serde_json::Value;

use super::reader::{Reader, core, name_of, namespace_of, newest};
use super::{Cause, Explanation, pod, workload};

/// The number of pods among which a near miss of the selector is sought.
const MAX_COMPARED_PODS: usize = 500;

pub async fn explain(reader: &Reader<'_>, service: &Value) -> Result<Explanation> {
    let (namespace, name, spec) = (namespace_of(service), name_of(service), &service["spec"]);
    if spec["type"] == "ExternalName" {
        let target = text(&spec["externalName"]);
        let state = format!("services/{name} is a DNS alias of {target}");
        return Ok(Explanation::of_state(state, Vec::new()));
    }
    let Some(selector) = workload::selector(&spec["selector"]) else {
        return Ok(without_selector(reader, service).await);
    };
    let pods = workload::active_pods(reader, namespace, &selector).await?;
    let (n_pods, n_ready) = (pods.len(), pods.iter().filter(|it| is_ready(it)).count());
    let mut causes = Vec::new();
    if pods.is_empty() {
        causes.push(no_pods(reader, service, &selector).await);
    } else {
        let ports = items(&spec["ports"]).iter();
        causes.extend(ports.filter_map(|port| missing_target_port(name, port, &pods)));
    }
    let pod = workload::unhealthy_pod(pods, reader.now_ms);
    if let Some(pod) = &pod {
        causes.extend(pod::causes(reader, pod).await);
    }
    if spec["type"] == "LoadBalancer"
        && items(&service["status"]["loadBalancer"]["ingress"]).is_empty()
    {
        let events = reader.events(service).await;
        let warning = newest(&events, |it| it["type"] == "Warning");
        let cause = Cause::new(format!("Service {name} has no external address yet."));
        causes.push(cause.detail(warning.map_or("", |it| text(&it["message"]))));
    }
    Ok(Explanation {
        causes,
        workload: vec![format!("services/{name}: {n_ready} of {n_pods} pods ready")],
        pod,
        ..Explanation::default()
    })
}

async fn without_selector(reader: &Reader<'_>, service: &Value) -> Explanation {
    let (namespace, name) = (namespace_of(service), name_of(service));
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
    let query = format!("?labelSelector=kubernetes.io%2Fservice-name%3D{name}");
    let Some(slices) = reader.list(&slices, &query).await else {
        return Explanation::of_state(format!("services/{name} has no selector"), Vec::new());
    };
    let endpoints = slices.iter().flat_map(|slice| items(&slice["endpoints"]));
    let n_ready = endpoints.filter(|it| it["conditions"]["ready"] != false).count();
    let cause = (n_ready == 0).then(|| {
        Cause::new(format!("Service {name} has neither a selector nor ready endpoints."))
            .remedy("Add `spec.selector`, or create an EndpointSlice for it.")
    });
    let state = format!("services/{name} has no selector; ready endpoints: {n_ready}");
    Explanation::of_state(state, Vec::from_iter(cause))
}

async fn no_pods(reader: &Reader<'_>, service: &Value, selector: &LabelSelector) -> Cause {
    let (namespace, name) = (namespace_of(service), name_of(service));
    let cause = Cause::new(format!(
        "The selector of Service {name}, {selector}, matches no running pod in namespace {namespace}."
    ));
    let query = format!("?limit={MAX_COMPARED_PODS}");
    let pods = reader.list(&core(namespace, "pods"), &query).await;
    cause
        .detail(
            near_miss(&service["spec"]["selector"], &pods.unwrap_or_default()).unwrap_or_default(),
        )
        .remedy(format!("Compare it with `kubectl get pods -n {namespace} --show-labels`."))
}

/// Describes the pod that has most of a selector's labels, if any pod has one of them.
fn near_miss(selector: &Value, pods: &[Value]) -> Option<String> {
    let selector = selector.as_object()?;
    let differences = |pod: &Value| -> Vec<String> {
        let labels = &pod["metadata"]["labels"];
        let different = selector.iter().filter(|(key, value)| labels[key] != **value);
        let described = different.map(|(key, _)| match labels[key].as_str() {
            Some(value) => format!("{key}={value}"),
            None => format!("no label {key}"),
        });
        described.collect()
    };
    let candidates = pods.iter().map(|pod| (name_of(pod), differences(pod)));
    let (pod, differences) = candidates.min_by_key(|(_, differences)| differences.len())?;
    let is_near = (1..selector.len()).contains(&differences.len());
    is_near.then(|| format!("Pod {pod} comes closest, but has {}.", differences.join(" and ")))
}

/// A port that is given by number need not be declared, so it is only suspect if the pods declare others and no probe uses it.
fn missing_target_port(service: &str, port: &Value, pods: &[Value]) -> Option<Cause> {
    let containers = pods.iter().flat_map(|pod| {
        let spec = &pod["spec"];
        items(&spec["containers"]).iter().chain(items(&spec["initContainers"]))
    });
    let declared = Vec::from_iter(containers.clone().flat_map(|it| items(&it["ports"])));
    let (number, target) = (&port["port"], &port["targetPort"]);
    if declared.iter().any(|it| it["name"] == *target || it["containerPort"] == *target) {
        return None;
    }
    let remedy = "Set `targetPort` to the port on which the program listens.";
    if target.is_string() {
        let summary = format!(
            "Port {number} of Service {service} has no endpoints: no pod has a port named {target}."
        );
        return Some(Cause::new(summary).remedy(remedy));
    }
    let is_probed = containers
        .map(|it| &it["readinessProbe"])
        .any(|probe| probe["httpGet"]["port"] == *target || probe["tcpSocket"]["port"] == *target);
    let mut numbers = Vec::from_iter(declared.iter().filter_map(|it| it["containerPort"].as_u64()));
    numbers.sort_unstable();
    numbers.dedup();
    let numbers = Vec::from_iter(numbers.iter().map(u64::to_string)).join(", ");
    (!is_probed && !numbers.is_empty()).then(|| {
        Cause::new(format!(
            "Port {number} of Service {service} may lead nowhere: it targets port {target}, but the pods declare {numbers}."
        ))
        .remedy(remedy)
    })
}
