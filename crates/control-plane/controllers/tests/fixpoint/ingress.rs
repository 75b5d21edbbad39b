//! Ingresses and the Gateway API: classes, kinds, addresses and conditions.

use kontiki_kinds::Kinds;
use kontiki_routes::{NODE_CONDITION, NODE_LABEL, definitions, gateway};
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_scheme::managed_fields::FieldManager;
use serde_json::{Value, json};

use crate::world::World;

mod address_pool;
mod floating_ips;
mod gateways;

/// The controllers of Ingresses and the Gateway API.
const CONTROLLERS: &[&str] = &[
    "crd-naming-controller",
    "gateway-api-controller",
    "gateway-class-controller",
    "gateway-controller",
    "gateway-route-controller",
    "backend-tls-policy-controller",
    "ingress-address-controller",
    "service-lb-controller",
];

/// Two nodes with ready proxies.
fn world() -> World {
    let mut world = World::new();
    world.only = Some(CONTROLLERS);
    world.restart_manager();
    for (name, ip) in [("n1", "192.0.2.1"), ("n2", "192.0.2.2")] {
        world.add_node(name);
        world.edit("nodes", "", name, |node| {
            node["status"]["addresses"] = json!([{"type": "InternalIP", "address": ip}]);
            let conditions = node["status"]["conditions"].as_array_mut().unwrap();
            conditions.push(json!({"type": NODE_CONDITION, "status": "True"}));
        });
    }
    world.settle();
    world
}

fn status(world: &World, resource: &str, name: &str) -> Value {
    world.get(resource, "default", name).unwrap()["status"].clone()
}

/// `Type=Status(Reason)` of each condition.
fn summary(conditions: &Value) -> String {
    let text = |it: &Value| it.as_str().unwrap().to_owned();
    let conditions = conditions.as_array().unwrap().iter();
    let summary = conditions.map(|it| {
        let kind = text(&it["type"]);
        let status = text(&it["status"]);
        let reason = text(&it["reason"]);
        format!("{kind}={status}({reason})")
    });
    summary.collect::<Vec<_>>().join(" ")
}

#[test]
fn ingress_status_lists_the_proxy_addresses() {
    let mut world = world();
    for (name, class) in [("ours", "kontiki"), ("adopted", "nginx"), ("other", "haproxy")] {
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let spec = json!({"ingressClassName": class, "defaultBackend": backend});
        let ingress = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
        world.create("ingresses.networking.k8s.io", ingress);
    }
    world.settle();
    let address = |world: &World, name| {
        status(world, "ingresses.networking.k8s.io", name)["loadBalancer"].clone()
    };
    assert_eq!(address(&world, "ours"), json!({}), "the status is delayed");
    world.advance(3_000);
    let both = json!({"ingress": [{"ip": "192.0.2.1"}, {"ip": "192.0.2.2"}]});
    assert_eq!(address(&world, "ours"), both);
    assert_eq!(address(&world, "adopted"), both);
    assert_eq!(address(&world, "other"), json!({}));
    world.edit_and_settle("nodes", "", "n1", |node| {
        node["metadata"]["labels"][NODE_LABEL] = json!("false")
    });
    assert_eq!(address(&world, "ours"), json!({"ingress": [{"ip": "192.0.2.2"}]}));
}

#[test]
fn load_balancers_and_ingresses_do_not_share_ports() {
    let mut world = World::with_controllers(&[
        "system-namespaces-controller",
        "built-in-classes-controller",
        "service-lb-controller",
    ]);
    world.add_node("n1");
    let set_ready = |world: &mut World, status: &str| {
        world.edit_and_settle("nodes", "", "n1", |node| {
            node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.1"}]);
            node["status"]["conditions"][0]["status"] = json!(status);
        });
    };
    set_ready(&mut world, "True");
    let create_load_balancer = |world: &mut World, name: &str, port: u16| {
        let ports = json!([{"port": port, "protocol": "TCP"}]);
        let spec = json!({"type": "LoadBalancer", "ports": ports});
        let service = json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec});
        world.create_and_settle("services", service);
    };
    let has_address = |world: &World, name: &str| {
        status(world, "services", name)["loadBalancer"]["ingress"][0]["ip"] == "192.0.2.1"
    };
    create_load_balancer(&mut world, "first", 80);
    // An address without a list of ports holds all ports of the Service.
    world.edit("services", "default", "first", |service| {
        service["status"]["loadBalancer"] = json!({"ingress": [{"ip": "192.0.2.1"}]});
    });
    // Without its managers, the status does not count as another controller's.
    world.edit("services", "default", "first", |service| {
        service["metadata"]["managedFields"] = json!([{}]);
    });
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "kontiki", "defaultBackend": backend});
    let ingress = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec});
    world.create("ingresses.networking.k8s.io", ingress);
    set_ready(&mut world, "False");
    set_ready(&mut world, "True");
    assert!(has_address(&world, "first"), "the Service had the port first");
    for (name, port, expected) in [("secure", 443, false), ("ssh", 22, false), ("db", 5432, true)] {
        create_load_balancer(&mut world, name, port);
        assert_eq!(has_address(&world, name), expected, "{name}");
    }
    world.advance(1000);
    create_load_balancer(&mut world, "next", 5432);
    assert!(!has_address(&world, "next"));
    world.claim_node_port(30_001);
    for port in [5432, 30_001] {
        world.edit_and_settle("services", "default", "first", |service| {
            service["spec"]["ports"][0]["port"] = json!(port);
        });
        assert!(!has_address(&world, "first") && has_address(&world, "db"), "{port}");
    }
    world.edit_and_settle("services", "default", "db", |service| {
        let spec = service["spec"].as_object_mut().unwrap();
        spec.retain(|field, _| field.starts_with("clusterIP") || field.starts_with("ipFamil"));
        spec.insert("type".into(), json!("ClusterIP"));
        spec.insert("ports".into(), json!([{"port": 5432, "protocol": "TCP"}]));
    });
    assert!(!has_address(&world, "db") && has_address(&world, "next"));
}

#[test]
fn gateway_api_crds_are_valid() {
    let kinds = Kinds::built_in();
    let kind = kinds.by_resource(CRD_RESOURCE).unwrap();
    for mut definition in definitions::all() {
        let name = definition["metadata"]["name"].clone();
        kind.default(&mut definition);
        kind.prepare_create(&mut definition);
        let errors = kind.validate(&definition, None);
        assert!(errors.is_empty(), "{name}: {errors:?}");
    }
}

#[test]
fn applying_other_gateway_api_crds_causes_no_conflict() {
    let world = world();
    let kinds = Kinds::built_in();
    let definition = kinds.by_resource(CRD_RESOURCE).unwrap();
    for mut release in definitions::all() {
        let name = release["metadata"]["name"].as_str().unwrap().to_owned();
        let live = world.get(CRD_RESOURCE, "", &name).unwrap();
        release["metadata"]["annotations"]["gateway.networking.k8s.io/bundle-version"] =
            "v9".into();
        release["spec"]["versions"][0]["deprecated"] = true.into();
        let owner = FieldManager::new(definition, "kubectl", "2026-01-01T00:00:00Z");
        let applied =
            owner.apply(Some(&live), &release, false).expect("the definitions have no owner");
        assert_eq!(applied["spec"]["versions"][0]["deprecated"], true, "{name}");
    }
}

#[test]
fn gateways_and_routes_report_their_conditions() {
    let mut world = world();
    let class = world.get(gateway::CLASSES, "", "kontiki").unwrap();
    assert_eq!(summary(&class["status"]["conditions"]), "Accepted=True(Accepted)");
    let features = class["status"]["supportedFeatures"].as_array().unwrap();
    assert!(features.contains(&json!({"name": "ListenerSet"})));
    assert!(features.is_sorted_by_key(|feature| feature["name"].as_str().map(str::to_owned)));
    let spec = json!({"gatewayClassName": "kontiki", "listeners": [
        {"name": "http", "port": 80, "protocol": "HTTP"},
        {"name": "odd", "port": 22, "protocol": "HTTP"},
    ]});
    let gate = json!({"metadata": {"name": "gate", "namespace": "default"}, "spec": spec});
    world.create(gateway::GATEWAYS, gate);
    let spec = json!({"parentRefs": [{"name": "gate"}], "rules": [
        {"backendRefs": [{"name": "web", "port": 80}]},
    ]});
    let route = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec});
    world.create_and_settle(gateway::HTTP_ROUTES, route);

    let gate = status(&world, gateway::GATEWAYS, "gate");
    assert_eq!(
        summary(&gate["conditions"]),
        "Accepted=True(ListenersNotValid) Programmed=True(Programmed) ResolvedRefs=True(ResolvedRefs)"
    );
    assert_eq!(gate["addresses"][1], json!({"type": "IPAddress", "value": "192.0.2.2"}));
    assert_eq!(gate["listeners"][0]["attachedRoutes"], 1);
    let unsupported = summary(&gate["listeners"][1]["conditions"]);
    assert!(unsupported.starts_with("Accepted=False(PortUnavailable)"), "{unsupported}");
    let conditions = |world: &World| {
        let route = status(world, gateway::HTTP_ROUTES, "web");
        assert_eq!(route["parents"][0]["controllerName"], gateway::CONTROLLER);
        summary(&route["parents"][0]["conditions"])
    };
    assert_eq!(conditions(&world), "Accepted=True(Accepted) ResolvedRefs=False(BackendNotFound)");
    let service = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": {"ports": [{"port": 80}]}});
    world.create_and_settle("services", service);
    assert_eq!(conditions(&world), "Accepted=True(Accepted) ResolvedRefs=True(ResolvedRefs)");
}
