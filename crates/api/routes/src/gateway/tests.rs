//! A cluster of Gateway API objects for tests, which can be turned into a proxy's table.

mod backends;
mod listeners;
mod routes;
mod traffic;

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::{Handshake, NoRule, Routes, Table};

/// All Services, Secrets and ConfigMaps exist, except those whose names begin with `no`. A Gateway
/// owns the addresses that it names. Port 22 of the shared addresses is in use.
#[derive(Default)]
struct Cluster {
    /// In the order of their creation.
    objects: Vec<Value>,
    reserved: BTreeMap<String, Vec<String>>,
    ingress_hosts: BTreeSet<String>,
}

fn decode<T: serde::de::DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).unwrap()
}

fn object_name(name: &str) -> ObjectName {
    let (namespace, name) = name.split_once('/').unwrap_or(("infra", name));
    ObjectName::new(namespace, name)
}

/// A listener from the words `NAME PROTOCOL PORT [HOSTNAME]`, which allows all namespaces. Its
/// Secret has its name. The protocol `Passthrough` is TLS in that mode.
fn listener(text: &str) -> Value {
    let words: Vec<&str> = text.split(' ').collect();
    let mut listener = json!({"name": words[0], "protocol": words[1],
        "port": words[2].parse::<u16>().unwrap(), "hostname": words.get(3).copied().unwrap_or(""),
        "allowedRoutes": {"namespaces": {"from": "All"}}});
    match words[1] {
        "HTTPS" | "TLS" => listener["tls"] = json!({"certificateRefs": [{"name": words[0]}]}),
        "Passthrough" => {
            listener["protocol"] = json!("TLS");
            listener["tls"] = json!({"mode": "Passthrough"});
        }
        _ => {}
    }
    listener
}

fn listeners(texts: &[&str]) -> Value {
    texts.iter().copied().map(listener).collect()
}

/// The spec of a route that sends everything from `parent`, which is `GATEWAY[:LISTENER]` in the
/// namespace `infra`, to port 80 of a Service.
fn forward(parent: &str, hostnames: &[&str], service: &str) -> Value {
    let mut parts = parent.split(':');
    let name = parts.next();
    let section = parts.next();
    json!({
        "parentRefs": [{"name": name, "namespace": "infra", "sectionName": section}],
        "hostnames": hostnames,
        "rules": [{"backendRefs": [{"name": service, "port": 80}]}],
    })
}

fn validation(config_map: &str) -> Value {
    json!({"validation": {"caCertificateRefs": [{"kind": "ConfigMap", "name": config_map}]}})
}

impl Cluster {
    /// Adds an object. `name` may begin with a namespace other than `infra`. Returns its spec.
    fn add(&mut self, kind: &str, name: &str, spec: Value) -> &mut Value {
        let ObjectName { namespace, name } = object_name(name);
        let created = format!("2026-01-01T00:00:{:02}Z", self.objects.len());
        let metadata = json!({"name": name, "namespace": namespace, "creationTimestamp": created});
        self.objects.push(json!({"kind": kind, "metadata": metadata, "spec": spec}));
        &mut self.objects.last_mut().unwrap()["spec"]
    }

    fn add_gateway(&mut self, name: &str, texts: &[&str]) -> &mut Value {
        let allowed = json!({"namespaces": {"from": "Same"}});
        let spec = json!({"listeners": listeners(texts), "allowedListeners": allowed});
        self.add("Gateway", name, spec)
    }

    fn add_set(&mut self, name: &str, gateway: &str, texts: &[&str]) {
        let parent = json!({"name": gateway, "namespace": "infra"});
        self.add("ListenerSet", name, json!({"parentRef": parent, "listeners": listeners(texts)}));
    }

    fn of_kind<T: serde::de::DeserializeOwned>(&self, kind: &str) -> Vec<Arc<T>> {
        let objects = self.objects.iter().filter(|object| object["kind"] == kind);
        objects.map(|object| Arc::new(decode(object))).collect()
    }

    fn gateways(&self) -> Gateways {
        Gateways::evaluate(self.of_kind("Gateway"), self.of_kind("ListenerSet"), self)
    }

    fn policies(&self) -> Policies {
        Policies::evaluate(self.of_kind("BackendTLSPolicy"), self)
    }

    /// The Gateway or the ListenerSet with a name.
    fn parent(&self, name: &str) -> Parent {
        let gateways = self.gateways();
        gateways.parents().find(|parent| parent.key.name == object_name(name)).unwrap().clone()
    }

    /// For each listener of a parent, the reason why it is not accepted, or `ok`.
    fn verdicts(&self, name: &str) -> String {
        let parent = self.parent(name);
        let reasons = parent.listeners.iter().map(|it| it.refusal().map_or("ok", |it| it.reason));
        reasons.collect::<Vec<_>>().join(" ")
    }

    fn evaluate(&self, route: &Value) -> Option<EvaluatedRoute> {
        let kind = RouteKind::from_name(route["kind"].as_str()?)?;
        let gateways = self.gateways();
        let policies = self.policies();
        let context = Context { gateways: &gateways, policies: &policies, resolver: self };
        Some(evaluate(kind, &decode(route), context))
    }

    /// Adds a route, and evaluates it.
    fn add_route(&mut self, kind: &str, name: &str, spec: Value) -> EvaluatedRoute {
        self.add(kind, name, spec);
        self.evaluate(self.objects.last().unwrap()).unwrap()
    }

    /// The table of a proxy, which gets its objects as JSON.
    fn table(&self) -> Table {
        let mut sent = BTreeMap::<String, Routes>::new();
        let mut send = |kind: &str, name: &ObjectName, routes: &Routes| {
            sent.insert(format!("{}/{kind}/{}", name.namespace, name.name), decode(&json!(routes)));
        };
        for parent in self.gateways().parents() {
            send(parent.key.kind.name(), &parent.key.name, &parent.routes());
        }
        for object in &self.objects {
            if let Some(evaluated) = self.evaluate(object) {
                let name = ObjectName::of(&decode(&object["metadata"]));
                send(object["kind"].as_str().unwrap(), &name, &evaluated.routes);
            }
        }
        let reserved = self.reserved_hosts().routes(&BTreeMap::new());
        send("Settings", &object_name("kube-system/settings"), &reserved);
        Table::new(sent.iter().map(|(name, routes)| (name.as_str(), routes)))
    }
}

/// The Service that gets a request for `HOST/PATH` at `ADDRESS:PORT`, or the status without one.
fn answer(table: &Table, local: &str, url: &str, handshake: Handshake<'_>) -> String {
    let local: std::net::SocketAddr = local.parse().unwrap();
    let Some(port) = table.port(local.ip(), local.port(), Transport::Tcp) else {
        return "closed".to_owned();
    };
    let (host, path) = url.split_at(url.find('/').unwrap());
    let request = http::Request::get(path).body(()).unwrap().into_parts().0;
    match port.find(host, &request, handshake) {
        Ok(matched) => matched.rule.backends[0].service.clone(),
        Err(NoRule::NotFound) => "404".to_owned(),
        Err(NoRule::Misdirected) => "421".to_owned(),
    }
}

impl ObjectResolver for Cluster {
    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>> {
        let mut grants = self.of_kind::<ReferenceGrant>("ReferenceGrant");
        grants.retain(|grant| grant.metadata.namespace.as_deref() == Some(namespace));
        grants
    }

    fn namespace_matches(&self, _: &LabelSelector, namespace: &str) -> bool {
        namespace == "team"
    }

    fn service(&self, name: &ObjectName) -> Option<Arc<Service>> {
        let ports = json!([
            {"name": "http", "port": 80},
            {"name": "https", "port": 443},
            {"name": "dns-tcp", "port": 53, "protocol": "TCP"},
            {"name": "dns", "port": 53, "protocol": "UDP"},
        ]);
        (!name.name.starts_with("no")).then(|| Arc::new(decode(&json!({"spec": {"ports": ports}}))))
    }

    fn has_certificate(&self, secret: &ObjectName) -> bool {
        !secret.name.starts_with("no")
    }

    fn has_ca_bundle(&self, config_map: &ObjectName) -> bool {
        !config_map.name.starts_with("no")
    }

    fn reserved_hosts(&self) -> Arc<ReservedHosts> {
        Arc::new(ReservedHosts::new(&self.reserved))
    }

    fn addresses(&self, gateway: &Gateway) -> GatewayAddresses {
        match gateway.spec.addresses.first() {
            None => GatewayAddresses::Shared,
            Some(any) if any.value.is_empty() => GatewayAddresses::NotAssigned("wait".to_owned()),
            Some(address) => GatewayAddresses::Own(vec![address.value.parse().unwrap()]),
        }
    }

    fn port_user(&self, address: Option<IpAddr>, _: Transport, port: u16) -> Option<String> {
        (address.is_none() && port == 22).then(|| "SSH".to_owned())
    }

    fn ingress_hosts(&self) -> &BTreeSet<String> {
        &self.ingress_hosts
    }
}
