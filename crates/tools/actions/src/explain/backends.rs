//! Follows requests from an Ingress or a route into its Services.

use std::collections::{BTreeMap, HashSet};

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::networking::v1::IngressClass;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::typed::{name_of, service_ports, service_type};
use kontiki_routes::Port;
use kontiki_routes::ingress::CONTROLLER;
use kontiki_routes::proxy_roles::ROLES;

use super::connection::Protocol;
use super::network_policy::Client;
use super::reader::{Lookup, Reader, core};
use super::service::{self, Inspected, MAX_TRACES};
use super::trace::Trace;
use super::{Explanation, ingress};

/// The step from a rule of an Ingress or a route to a port of a Service.
pub struct Hop {
    /// The trace so far, which has the step of the Ingress or the route.
    pub trace: Trace,
    pub namespace: String,
    pub service: String,
    pub port: Port,
    /// What the proxy speaks, unless the Service's port asks for HTTP/2.
    pub protocol: Protocol,
}

/// Keeps one hop for each port of a Service, and at most [`MAX_TRACES`] hops.
pub fn select(reader: &Reader<'_>, mut hops: Vec<Hop>) -> Vec<Hop> {
    let mut seen = HashSet::new();
    hops.retain(|it| seen.insert((it.namespace.clone(), it.service.clone(), it.port.clone())));
    if hops.len() > MAX_TRACES {
        let n_hops = hops.len();
        reader.add_note(format!(
            "only {MAX_TRACES} of {n_hops} backends were tried. To try another backend, name its \
             URL or its Service."
        ));
        hops.truncate(MAX_TRACES);
    }
    hops
}

/// Follows each hop, and adds its trace and the causes of its Service to the explanation. `owner`
/// names the kind of object that has these backends, such as "Ingress".
pub async fn follow(
    reader: &Reader<'_>,
    hops: Vec<Hop>,
    proxy: &Client<'_>,
    owner: &str,
    explanation: &mut Explanation,
) {
    let mut services: BTreeMap<(String, String), Lookup<Inspected>> = BTreeMap::new();
    for hop in &hops {
        let key = (hop.namespace.clone(), hop.service.clone());
        if services.contains_key(&key) {
            continue;
        }
        let collection = core(&hop.namespace, "services");
        let inspected = match reader.get::<Service>(&collection, &hop.service).await {
            Lookup::Found(service) => inspect(reader, service, owner, explanation).await,
            Lookup::Missing => Lookup::Missing,
            Lookup::Unknown => Lookup::Unknown,
        };
        services.insert(key, inspected);
    }
    let mut traces = Vec::new();
    for hop in hops {
        let service = &services[&(hop.namespace.clone(), hop.service.clone())];
        traces.push(follow_hop(reader, hop, service, proxy));
    }
    explanation.add_traces(join_all(traces).await);
}

/// Adds a backend's causes to an explanation. The result is unknown if its pods cannot be read.
pub async fn inspect(
    reader: &Reader<'_>,
    service: Service,
    owner: &str,
    explanation: &mut Explanation,
) -> Lookup<Inspected> {
    match service::inspect(reader, service).await {
        Ok(inspected) => {
            explanation.add_backend_causes(&inspected, owner);
            Lookup::Found(inspected)
        }
        Err(error) => {
            reader.add_note(format!("failed to read pods: {error:#}"));
            Lookup::Unknown
        }
    }
}

async fn follow_hop(
    reader: &Reader<'_>,
    hop: Hop,
    service: &Lookup<Inspected>,
    proxy: &Client<'_>,
) -> Trace {
    let Hop { mut trace, service: name, port, protocol, .. } = hop;
    if trace.has_failed() {
        return trace;
    }
    match service {
        Lookup::Missing => trace.stop("Service", format!("Service {name} does not exist.")),
        Lookup::Unknown => {
            trace.unknown("Service", format!("Service {name} or its pods cannot be read."))
        }
        Lookup::Found(found) if service_type(&found.service) == "ExternalName" => {
            trace.unknown("Service", format!("Service {name} is a DNS alias, which is not tried."));
        }
        Lookup::Found(found) => match service_port(&found.service, &port) {
            None => trace.stop("Service", format!("Service {name} has no such TCP port.")),
            Some(port) => {
                let is_h2c = port.app_protocol.or_empty() == "kubernetes.io/h2c";
                let protocol =
                    if is_h2c && protocol == Protocol::Http { Protocol::Tcp } else { protocol };
                return found.follow(reader, port, protocol, proxy, trace).await;
            }
        },
    }
    trace
}

pub fn service_port<'a>(service: &'a Service, wanted: &Port) -> Option<&'a ServicePort> {
    let mut ports =
        service_ports(service).iter().filter(|it| matches!(it.protocol.or_empty(), "" | "TCP"));
    ports.find(|port| match wanted {
        Port::Number(number) => port.port == *number,
        Port::Name(name) => port.name.as_ref() == Some(name),
    })
}

/// Returns the built-in proxy as a client for the evaluation of NetworkPolicies. The proxy poses as
/// the pods of the ingress controllers that it replaces. If the IngressClasses cannot be read, it
/// poses as all of them.
pub async fn proxy(reader: &Reader<'_>, given: &Client<'_>) -> Client<'static> {
    if let Client::Pod(pod) = given {
        let name = name_of(*pod);
        reader.add_note(format!(
            "NetworkPolicies were evaluated for the proxy, because the proxy forwards the \
             requests of pod {name}"
        ));
    }
    let classes = reader.list::<IngressClass>(ingress::CLASSES, "").await.unwrap_or_default();
    let is_foreign = |name: &str| {
        classes.iter().any(|class| {
            let controller = class.spec.as_ref().and_then(|it| it.controller.as_deref());
            name_of(class) == name && controller != Some(CONTROLLER)
        })
    };
    Client::Proxy(ROLES.iter().filter(|role| !role.class.is_some_and(is_foreign)).collect())
}
