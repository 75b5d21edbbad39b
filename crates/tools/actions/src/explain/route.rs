//! Why an HTTPRoute or a GRPCRoute does not answer: no Gateway has accepted it, or one of its
//! backends fails. Its status says what its Gateways' controller has found.

use anyhow::Result;
use k8s_openapi::api::core::v1::Service;
use kontiki_apimachinery::meta::Meta;
use kontiki_client::json::{items, text};
use kontiki_client::objects::Resource;
use kontiki_routes::Port;
use kontiki_routes::gateway::CONTROLLER;
use serde_json::Value;

use super::backends::{self, Hop};
use super::connection::Protocol;
use super::network_policy::Client;
use super::reader::{Lookup, Reader, core};
use super::trace::Trace;
use super::{Cause, Explanation};

pub const GROUP: &str = "gateway.networking.k8s.io";

/// Follows the rule with the index `only_rule`, or else all rules. `controller` is the client of
/// the pods if another controller serves the route.
pub async fn explain(
    reader: &Reader<'_>,
    resource: &Resource,
    route: &Value,
    only_rule: Option<usize>,
    controller: &Client<'_>,
) -> Result<Explanation> {
    let (namespace, name) = (Meta::new(route).namespace(), Meta::new(route).name());
    let stage = if resource.kind == "HTTPRoute" { "HTTPRoute" } else { "GRPCRoute" };
    let parents = items(&route["status"]["parents"]);
    let accepting = Vec::from_iter(parents.iter().filter(|it| {
        condition(it, "Accepted").is_some_and(|condition| condition["status"] == "True")
    }));
    let gateways = Vec::from_iter(accepting.iter().map(|it| text(&it["parentRef"]["name"])));
    let state = match gateways.join(", ").as_str() {
        "" => format!("{}/{name} is accepted by no Gateway", resource.plural),
        gateways => format!("{}/{name} is accepted by {gateways}", resource.plural),
    };
    let mut explanation = Explanation::of_state(state, status_causes(stage, name, parents));
    let is_own = accepting.iter().any(|it| it["controllerName"] == CONTROLLER);
    let proxy = if is_own { Some(backends::proxy(reader, controller).await) } else { None };
    let client = proxy.as_ref().unwrap_or(controller);

    let mut hops = Vec::new();
    for (idx, rule) in items(&route["spec"]["rules"]).iter().enumerate() {
        if only_rule.is_some_and(|only| only != idx) {
            continue;
        }
        for backend in items(&rule["backendRefs"]) {
            let is_service = matches!(text(&backend["kind"]), "" | "Service");
            if !is_service || backend["weight"] == 0 {
                continue;
            }
            let service = text(&backend["name"]);
            let number = backend["port"].as_i64().and_then(|it| i32::try_from(it).ok());
            let port = number.unwrap_or_default();
            let target = backend["namespace"].as_str().unwrap_or(namespace);
            let mut trace = Trace::new(format!("rule {} to {service}:{port}", idx + 1));
            if accepting.is_empty() {
                trace.stop(stage, "No Gateway has accepted the route.");
            } else if target != namespace && accepting.iter().any(|it| lacks_grant(it)) {
                trace.stop(stage, format!("No ReferenceGrant in namespace {target} allows it."));
            } else {
                trace.pass(stage, format!("The route is accepted by {}.", gateways.join(", ")));
            }
            hops.push(Hop {
                trace,
                namespace: target.to_owned(),
                service: service.to_owned(),
                port: Port::Number(port),
                protocol: if stage == "HTTPRoute" { Protocol::Http } else { Protocol::Tcp },
            });
        }
    }
    let mut hops = backends::select(reader, hops);
    for hop in &mut hops {
        let needs_tls = has_tls_policy(reader, hop).await;
        match needs_tls {
            Some(true) => hop.protocol = Protocol::Tls,
            Some(false) => {}
            None => hop.protocol = Protocol::Tcp,
        }
    }
    backends::follow(reader, hops, client, "route", &mut explanation).await?;
    Ok(explanation)
}

fn condition<'a>(parent: &'a Value, type_: &str) -> Option<&'a Value> {
    items(&parent["conditions"]).iter().find(|it| it["type"] == type_)
}

fn lacks_grant(parent: &Value) -> bool {
    condition(parent, "ResolvedRefs").is_some_and(|it| it["reason"] == "RefNotPermitted")
}

fn status_causes(kind: &str, name: &str, parents: &[Value]) -> Vec<Cause> {
    if parents.is_empty() {
        let cause = Cause::new(format!("No Gateway has taken up {kind} {name}."));
        return vec![cause.remedy("Compare its `parentRefs` with `kubectl get gateways -A`.")];
    }
    let mut causes = Vec::new();
    for parent in parents {
        let gateway = text(&parent["parentRef"]["name"]);
        for (type_, problem) in
            [("Accepted", "does not accept"), ("ResolvedRefs", "cannot resolve a reference of")]
        {
            if let Some(failed) = condition(parent, type_).filter(|it| it["status"] == "False") {
                let reason = text(&failed["reason"]);
                let summary = format!("Gateway {gateway} {problem} {kind} {name}: {reason}");
                causes.push(Cause::new(summary).detail(text(&failed["message"])));
            }
        }
    }
    causes
}

/// Whether a BackendTLSPolicy covers a backend's port; `None` if that cannot be read.
async fn has_tls_policy(reader: &Reader<'_>, hop: &Hop) -> Option<bool> {
    let path = format!("/apis/{GROUP}/v1/namespaces/{}/backendtlspolicies", hop.namespace);
    let policies = reader.list_untyped(&path).await?;
    let targets = policies.iter().flat_map(|it| items(&it["spec"]["targetRefs"]));
    let sections = Vec::from_iter(
        targets.filter(|it| it["name"] == hop.service).map(|it| text(&it["sectionName"])),
    );
    if sections.is_empty() || sections.contains(&"") {
        return Some(!sections.is_empty());
    }
    let services = core(&hop.namespace, "services");
    let Lookup::Found(service) = reader.get_quietly::<Service>(&services, &hop.service).await
    else {
        return None;
    };
    let name = backends::service_port(&service, &hop.port)?.name.as_deref();
    Some(name.is_some_and(|name| sections.contains(&name)))
}
