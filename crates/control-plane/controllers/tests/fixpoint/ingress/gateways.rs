//! Statuses that depend on other objects, on the settings, or on what other controllers write.

use kontiki_base::resources::{CONFIG_MAPS, INGRESSES, ResourceId, SERVICES};
use kontiki_controllers::Write;
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, CONTROLLER, GATEWAYS, GRPC_ROUTES, HTTP_ROUTES, LISTENER_SETS,
    TCP_ROUTES, TLS_ROUTES,
};
use kontiki_scheme::kind::Subresource;
use serde_json::{Value, json};

use super::{status, summary, world};
use crate::world::World;

pub(super) fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})
}

pub(super) fn listener(protocol: &str, port: u16) -> Value {
    json!({"name": format!("port-{port}"), "protocol": protocol, "port": port})
}

pub(super) fn gateway_spec(listeners: &[Value]) -> Value {
    let allowed = json!({"namespaces": {"from": "Same"}});
    json!({"gatewayClassName": "kontiki", "listeners": listeners, "allowedListeners": allowed})
}

/// A world with the Service `web`, and the Gateway `gate` on port 80.
fn with_gateway() -> World {
    let mut world = world();
    world.create(SERVICES, object("web", json!({"ports": [{"port": 80, "protocol": "TCP"}]})));
    world.create_and_settle(GATEWAYS, object("gate", gateway_spec(&[listener("HTTP", 80)])));
    world
}

fn route(parents: Value) -> Value {
    let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
    object("web", json!({"parentRefs": parents, "rules": rules}))
}

/// Writes a field of a status as another controller would.
pub(super) fn write_status(
    world: &mut World,
    resource: &ResourceId,
    name: &str,
    field: &str,
    value: Value,
) {
    let stored = world.snapshot().find(resource, "default", name).unwrap();
    let mut object = stored.value();
    object["status"][field] = value;
    let key = stored.key.clone();
    let revision = stored.revision;
    let subresource = Some(Subresource::Status);
    world.commit(vec![Write::Update { key, revision, object, subresource }], false);
    world.settle();
}

pub(super) fn create_settings(world: &mut World, data: Value) {
    let metadata = json!({"name": "kontiki-settings", "namespace": "kube-system"});
    world.create_and_settle(CONFIG_MAPS, json!({"metadata": metadata, "data": data}));
}

#[test]
fn listener_set_and_its_routes_follow_their_gateway() {
    let mut world = with_gateway();
    let spec = json!({"parentRef": {"name": "gate"}, "listeners": [listener("TCP", 5432)]});
    world.create(LISTENER_SETS, object("set", spec));
    world.create(GRPC_ROUTES, route(json!([{"name": "gate"}])));
    world.create_and_settle(TCP_ROUTES, route(json!([{"kind": "ListenerSet", "name": "set"}])));
    let gate = status(&world, GATEWAYS, "gate");
    let set = status(&world, LISTENER_SETS, "set");
    assert_eq!(gate["attachedListenerSets"], 1);
    assert_eq!(summary(&set["conditions"]), "Accepted=True(Accepted) Programmed=True(Programmed)");
    assert_eq!(set["listeners"][0]["supportedKinds"][0]["kind"], "TCPRoute");
    for (parent, resource) in [(gate, GRPC_ROUTES), (set, TCP_ROUTES)] {
        assert_eq!(parent["listeners"][0]["attachedRoutes"], 1, "{parent}");
        let conditions = summary(&status(&world, resource, "web")["parents"][0]["conditions"]);
        assert_eq!(conditions, "Accepted=True(Accepted) ResolvedRefs=True(ResolvedRefs)");
    }

    world.edit_and_settle(GATEWAYS, "default", "gate", |gate| {
        gate["spec"]["allowedListeners"]["namespaces"]["from"] = json!("None");
    });
    let gate = world.get(GATEWAYS, "default", "gate").unwrap();
    assert_eq!(gate["status"]["attachedListenerSets"], 0);
    assert_eq!(
        gate["status"]["conditions"][0]["observedGeneration"],
        gate["metadata"]["generation"]
    );
    let reason =
        |world: &World| status(world, LISTENER_SETS, "set")["conditions"][0]["reason"].clone();
    assert_eq!(reason(&world), "NotAllowed");
    world.delete_and_settle(GATEWAYS, "default", "gate");
    assert_eq!(reason(&world), "ParentNotAccepted");
    assert_eq!(status(&world, GRPC_ROUTES, "web")["parents"], json!([]));
}

#[test]
fn policy_reports_to_the_gateways_that_route_to_its_service() {
    let mut world = with_gateway();
    let spec = json!({
        "targetRefs": [{"group": "", "kind": "Service", "name": "web"}],
        "validation": {"hostname": "web.io",
            "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]},
    });
    world.create(BACKEND_TLS_POLICIES, object("tls", spec));
    world.create_and_settle(HTTP_ROUTES, route(json!([{"name": "gate"}])));
    let ancestors = |world: &World| status(world, BACKEND_TLS_POLICIES, "tls")["ancestors"].clone();
    assert_eq!(ancestors(&world)[0]["ancestorRef"]["name"], "gate");
    assert_eq!(
        summary(&ancestors(&world)[0]["conditions"]),
        "Accepted=False(NoValidCACertificate) ResolvedRefs=False(InvalidCACertificateRef)"
    );
    let metadata = json!({"name": "ca", "namespace": "default"});
    let data = json!({"ca.crt": "-----BEGIN CERTIFICATE-----"});
    world.create_and_settle(CONFIG_MAPS, json!({"metadata": metadata, "data": data}));
    assert_eq!(
        summary(&ancestors(&world)[0]["conditions"]),
        "Accepted=True(Accepted) ResolvedRefs=True(ResolvedRefs)"
    );
    world.delete_and_settle(HTTP_ROUTES, "default", "web");
    assert_eq!(ancestors(&world), json!([]));
}

#[test]
fn route_keeps_the_entries_of_other_controllers() {
    let mut world = with_gateway();
    world.create_and_settle(HTTP_ROUTES, route(json!([{"name": "gate"}, {"name": "other"}])));
    let mut foreign = status(&world, HTTP_ROUTES, "web")["parents"][0].clone();
    foreign["controllerName"] = json!("example.com/gateway");
    foreign["parentRef"]["name"] = json!("other");
    write_status(&mut world, HTTP_ROUTES, "web", "parents", json!([foreign]));
    let parents = |world: &World| status(world, HTTP_ROUTES, "web")["parents"].clone();
    assert_eq!(parents(&world)[0], foreign);
    assert_eq!(parents(&world)[1]["controllerName"], CONTROLLER);
    world.delete_and_settle(GATEWAYS, "default", "gate");
    assert_eq!(parents(&world), json!([foreign]));
}

#[test]
fn gateway_waits_for_an_address_of_the_pool_and_keeps_it() {
    let mut world = with_gateway();
    // Both addresses are in the pods' network.
    create_settings(&mut world, json!({"address-pool": "10.244.0.1-10.244.0.2"}));
    let waiting = status(&world, GATEWAYS, "gate");
    assert_eq!(waiting["addresses"], json!([]));
    assert!(summary(&waiting["conditions"]).contains("Programmed=False(AddressNotAssigned)"));
    for pool in ["198.51.100.2-198.51.100.3", "198.51.100.0/29"] {
        world.edit_and_settle(CONFIG_MAPS, "kube-system", "kontiki-settings", |settings| {
            settings["data"]["address-pool"] = json!(pool);
        });
    }
    let addresses = json!([{"type": "IPAddress", "value": "198.51.100.2"}]);
    let served = status(&world, GATEWAYS, "gate");
    assert_eq!(served["addresses"], addresses);
    assert!(summary(&served["conditions"]).contains("Programmed=True"), "{served}");
}

#[test]
fn port_stays_with_the_gateway_or_the_load_balancer_that_had_it_first() {
    let mut world = with_gateway();
    let create_load_balancer = |world: &mut World, name: &str, port: u16| {
        let spec = json!({"type": "LoadBalancer", "ports": [{"port": port, "protocol": "TCP"}]});
        world.create_and_settle(SERVICES, object(name, spec));
        status(world, SERVICES, name)["loadBalancer"]["ingress"][0]["ip"].is_string()
    };
    assert!(create_load_balancer(&mut world, "db", 5432));
    let spec = gateway_spec(&[listener("TCP", 5432), listener("TCP", 6379)]);
    world.create_and_settle(GATEWAYS, object("tcp", spec));
    assert!(!create_load_balancer(&mut world, "cache", 6379));
    let reasons = |world: &World| {
        let listeners = status(world, GATEWAYS, "tcp")["listeners"].clone();
        [0, 1].map(|idx: usize| listeners[idx]["conditions"][0]["reason"].clone())
    };
    assert_eq!(reasons(&world), ["PortUnavailable", "Accepted"]);
    world.delete_and_settle(SERVICES, "default", "db");
    assert_eq!(reasons(&world), ["Accepted", "Accepted"]);
}

#[test]
fn disabling_ingress_clears_only_the_addresses_that_kontiki_wrote() {
    let mut world = with_gateway();
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "kontiki", "defaultBackend": backend});
    for name in ["ours", "theirs"] {
        world.create(INGRESSES, object(name, spec.clone()));
    }
    let foreign = json!({"ingress": [{"ip": "203.0.113.1"}]});
    write_status(&mut world, INGRESSES, "theirs", "loadBalancer", foreign.clone());
    world.advance(3_000);
    let addresses = |world: &World, name| status(world, INGRESSES, name)["loadBalancer"].clone();
    assert_eq!(addresses(&world, "ours")["ingress"][0]["ip"], "192.0.2.1");
    assert_eq!(addresses(&world, "theirs"), foreign);

    create_settings(&mut world, json!({"disable": "ingress"}));
    assert_eq!(addresses(&world, "ours"), json!({}));
    assert_eq!(addresses(&world, "theirs"), foreign);
    assert_eq!(status(&world, GATEWAYS, "gate")["addresses"], Value::Null);
    world.create_and_settle(HTTP_ROUTES, route(json!([{"name": "gate"}])));
    assert_eq!(status(&world, HTTP_ROUTES, "web"), Value::Null);
}

#[test]
fn validation_rules_reject_contradictions() {
    let world = world();
    let is_valid = |resource: &ResourceId, spec: Value| {
        let kind = world.served.kinds().by_resource(resource).unwrap();
        let mut new = object("x", spec);
        new["apiVersion"] = json!(kind.api_version());
        new["kind"] = json!(kind.kind());
        kind.default(&mut new);
        kind.validate(&new, None).is_empty()
    };
    let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
    let with_host = |host: &str| json!({"hostnames": [host], "rules": rules});
    let with_method = |method: Value| json!({"rules": [{"matches": [{"method": method}]}]});
    let with_listeners = |all: Value| json!({"parentRef": {"name": "gate"}, "listeners": all});
    let with_validation = |validation: Value| {
        let targets = json!([{"group": "", "kind": "Service", "name": "web"}]);
        json!({"targetRefs": targets, "validation": validation})
    };
    for (resource, valid, invalid) in [
        (TLS_ROUTES, with_host("a.io"), with_host("192.0.2.1")),
        (
            TCP_ROUTES,
            json!({"rules": rules}),
            json!({"rules": [{"backendRefs": [{"name": "web"}]}]}),
        ),
        (GRPC_ROUTES, with_method(json!({"method": "Get"})), with_method(json!({"type": "Exact"}))),
        (
            LISTENER_SETS,
            with_listeners(json!([listener("TCP", 81)])),
            with_listeners(json!([listener("TLS", 81)])),
        ),
        (
            BACKEND_TLS_POLICIES,
            with_validation(json!({"hostname": "a.io", "wellKnownCACertificates": "System"})),
            with_validation(json!({"hostname": "a.io"})),
        ),
    ] {
        assert!(is_valid(resource, valid.clone()), "{valid}");
        assert!(!is_valid(resource, invalid.clone()), "{invalid}");
    }
}
