//! The addresses that Services, Ingresses and Gateways get from the pool.

use kontiki_base::resources::{CONFIG_MAPS, INGRESSES, SERVICES};
use kontiki_findings::addresses::{ALLOCATIONS, REFUSALS_FIELD, Refusal};
use kontiki_routes::gateway::GATEWAYS;
use serde_json::{Value, json};

use super::gateways::{create_settings, gateway_spec, listener, object, write_status};
use super::{status, world};
use crate::world::World;

const RECORD: &str = "kontiki-pool-addresses";
const NODES: &str = "192.0.2.1 192.0.2.2";

fn with_pool(pool: &str) -> World {
    let mut world = world();
    create_settings(&mut world, json!({"address-pool": pool}));
    world
}

fn set(world: &mut World, key: &str, value: &str) {
    world.edit_and_settle(CONFIG_MAPS, "kube-system", "kontiki-settings", |settings| {
        settings["data"][key] = json!(value);
    });
}

/// Creates a LoadBalancer Service that is younger than all others.
fn create_service(world: &mut World, name: &str, port: u16, mut spec: Value) {
    spec["type"] = json!("LoadBalancer");
    spec["ports"] = json!([{"port": port, "protocol": "TCP"}]);
    world.advance(1000);
    world.create_and_settle(SERVICES, object(name, spec));
}

fn create_ingress(world: &mut World) {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "kontiki", "defaultBackend": backend});
    world.create_and_settle(INGRESSES, object("web", spec));
    world.advance(3_000);
}

fn joined(list: &Value, field: &str) -> String {
    let texts = list.as_array().into_iter().flatten().map(|it| it[field].as_str().unwrap());
    texts.collect::<Vec<_>>().join(" ")
}

fn addresses(world: &World, resource: &str, name: &str) -> String {
    joined(&status(world, resource, name)["loadBalancer"]["ingress"], "ip")
}

fn of_services<const N: usize>(world: &World, names: [&str; N]) -> [String; N] {
    names.map(|name| addresses(world, SERVICES, name))
}

/// The addresses that the nodes are told to hold.
fn held(world: &World) -> Value {
    let record = world.get(CONFIG_MAPS, "kube-system", RECORD).unwrap();
    let json = record["data"]["addresses.json"].as_str().unwrap();
    serde_json::from_str::<Value>(json).unwrap()["addresses"].clone()
}

#[test]
fn services_keep_their_dedicated_addresses_and_the_oldest_gets_a_freed_one() {
    let mut world = with_pool("198.51.100.1-198.51.100.2");
    for name in ["d", "c", "b", "a"] {
        create_service(&mut world, name, 22, json!({}));
    }
    assert_eq!(of_services(&world, ["d", "c", "b", "a"]), ["198.51.100.1", "198.51.100.2", "", ""]);
    world.restart_manager();
    world.delete_and_settle(SERVICES, "default", "d");
    assert_eq!(of_services(&world, ["c", "b", "a"]), ["198.51.100.2", "198.51.100.1", ""]);
    set(&mut world, "address-pool", "198.51.100.7 198.51.100.1");
    assert_eq!(of_services(&world, ["c", "b", "a"]), ["198.51.100.7", "198.51.100.1", ""]);
}

const POOL: &str = "198.51.100.1-198.51.100.8";

/// A world with Services, a Gateway and an Ingress whose addresses have gaps between them.
/// Allocating from scratch would give them different addresses.
fn with_gaps() -> World {
    let mut world = with_pool(POOL);
    for (name, port) in [("trial", 81), ("shop", 82), ("admin", 83)] {
        create_service(&mut world, name, port, json!({}));
    }
    world.create_and_settle(GATEWAYS, object("gate", gateway_spec(&[listener("HTTP", 80)])));
    create_ingress(&mut world);
    world.delete_and_settle(SERVICES, "default", "trial");
    world.settle();
    assert_eq!(of_everything(&world), [2, 3, 4, 5].map(|host| format!("198.51.100.{host}")));
    world
}

fn of_everything(world: &World) -> [String; 4] {
    let [shop, admin] = of_services(world, ["shop", "admin"]);
    let gateway = joined(&status(world, GATEWAYS, "gate")["addresses"], "value");
    [shop, admin, gateway, addresses(world, INGRESSES, "web")]
}

#[test]
fn mistake_in_the_pool_moves_no_address_to_another_object() {
    let other = "203.0.113.1-203.0.113.8";
    let third = "203.0.113.11-203.0.113.18";
    let smaller = "198.51.100.1-198.51.100.3";
    let single = "198.51.100.2";
    for mistakes in [&[other][..], &[""], &[smaller], &[single], &[other, "", third]] {
        let mut world = with_gaps();
        let before = of_everything(&world);
        for pool in mistakes {
            set(&mut world, "address-pool", pool);
            assert_ne!(of_everything(&world), before);
            world.advance(5_000);
            world.restart_manager();
        }
        create_service(&mut world, "newcomer", 84, json!({}));
        set(&mut world, "address-pool", POOL);
        assert_eq!(of_everything(&world), before, "{mistakes:?}");
        set(&mut world, "address-pool", &format!("{other} {third} {POOL}"));
        assert_eq!(of_everything(&world), before, "{mistakes:?}");
    }
}

#[test]
fn old_address_only_returns_to_an_object_that_needs_one() {
    let mut world = with_gaps();
    let other = "203.0.113.1-203.0.113.8";
    let before = of_everything(&world);
    set(&mut world, "address-pool", other);
    let moved = of_everything(&world);
    world.advance(2 * 3_600_000);
    set(&mut world, "address-pool", "");
    set(&mut world, "address-pool", POOL);
    assert_eq!(of_everything(&world), before);
    set(&mut world, "address-pool", other);
    assert_eq!(of_everything(&world), moved);
    world.advance(2 * 3_600_000);
    set(&mut world, "address-pool", &format!("{POOL} {other}"));
    assert_eq!(of_everything(&world), moved);
}

#[test]
fn refusals_are_recorded_until_they_end() {
    let refused = |world: &World| {
        let stored = world.get(CONFIG_MAPS, "kube-system", ALLOCATIONS).unwrap();
        let json = stored["data"][REFUSALS_FIELD].as_str().unwrap();
        let refusals: Vec<Refusal> = serde_json::from_str(json).unwrap();
        Vec::from_iter(refusals.iter().map(|it| format!("{} {}", it.object, it.is_served)))
    };
    let mut world = with_pool("198.51.100.1-198.51.100.2");
    for name in ["a", "b", "c"] {
        create_service(&mut world, name, 22, json!({}));
    }
    world.create_and_settle(GATEWAYS, object("gate", gateway_spec(&[listener("HTTP", 80)])));
    create_ingress(&mut world);
    let expected = ["service/default/c false", "cluster true", "gateway/default/gate false"];
    assert_eq!(refused(&world), expected);
    set(&mut world, "address-pool", POOL);
    assert!(refused(&world).is_empty());
}

#[test]
fn requested_address_is_shared_if_the_ports_differ() {
    let mut world = with_pool("198.51.100.0/29");
    create_service(&mut world, "any", 80, json!({}));
    for (name, port, host, expected) in [
        ("first", 80, 5, "198.51.100.5"),
        ("second", 81, 5, "198.51.100.5"),
        ("colliding", 80, 5, ""),
        ("taken", 81, 1, ""),
        ("outside", 80, 99, ""),
    ] {
        let spec = json!({"loadBalancerIP": format!("198.51.100.{host}")});
        create_service(&mut world, name, port, spec);
        assert_eq!(addresses(&world, SERVICES, name), expected, "{name}");
    }
}

#[test]
fn service_gets_the_families_that_the_pool_has() {
    let mut world = with_pool("2001:db8::/64");
    let both = json!({"ipFamilies": ["IPv4", "IPv6"], "ipFamilyPolicy": "RequireDualStack"});
    create_service(&mut world, "both", 80, both);
    create_service(&mut world, "ipv4", 80, json!({}));
    assert_eq!(of_services(&world, ["both", "ipv4"]), ["2001:db8::1", NODES]);
    set(&mut world, "address-pool", "2001:db8::/64 198.51.100.0/29");
    assert_eq!(of_services(&world, ["both", "ipv4"]), ["198.51.100.1 2001:db8::1", "198.51.100.2"]);
}

#[test]
fn everything_follows_a_pool_that_appears_grows_and_goes() {
    let mut world = with_pool("");
    create_ingress(&mut world);
    world.create_and_settle(GATEWAYS, object("gate", gateway_spec(&[listener("HTTP", 80)])));
    create_service(&mut world, "db", 5432, json!({"externalTrafficPolicy": "Cluster"}));
    create_service(&mut world, "http", 80, json!({}));
    let all = |world: &World| {
        let [db, http] = of_services(world, ["db", "http"]);
        let gateway = joined(&status(world, GATEWAYS, "gate")["addresses"], "value");
        [addresses(world, INGRESSES, "web"), gateway, db, http]
    };
    assert_eq!(all(&world), [NODES, NODES, NODES, ""]);
    set(&mut world, "address-pool", "198.51.100.4");
    assert_eq!(all(&world), ["198.51.100.4", "198.51.100.4", "198.51.100.4", ""]);
    set(&mut world, "address-pool", "198.51.100.0/29");
    let apart = ["198.51.100.4", "198.51.100.1", "198.51.100.2", "198.51.100.3"];
    assert_eq!(all(&world), apart);
    assert_eq!(apart.map(|it| held(&world)[it]["needsProxy"] == true), [true, true, false, false]);
    world.delete_and_settle(CONFIG_MAPS, "kube-system", RECORD);
    assert_eq!(all(&world), apart);
    set(&mut world, "address-pool", "");
    assert_eq!(all(&world), [NODES, NODES, NODES, ""], "port 80 stays the Ingress's");
    assert_eq!(world.get(CONFIG_MAPS, "kube-system", RECORD), None);
}

#[test]
fn address_follows_local_pods_only_while_it_has_no_other_user() {
    let mut world = with_pool("198.51.100.4");
    create_service(&mut world, "db", 5432, json!({"externalTrafficPolicy": "Local"}));
    assert_eq!(held(&world)["198.51.100.4"]["needsEndpoint"], true);
    create_ingress(&mut world);
    assert_eq!(held(&world)["198.51.100.4"]["needsEndpoint"], false);
}

#[test]
fn status_of_another_load_balancer_stays_with_and_without_the_switch() {
    let mut world = with_pool("");
    create_service(&mut world, "ours", 81, json!({}));
    create_service(&mut world, "theirs", 82, json!({}));
    let foreign = json!({"ingress": [{"ip": "198.51.100.1", "ipMode": "VIP"}]});
    write_status(&mut world, SERVICES, "theirs", "loadBalancer", foreign);
    assert_eq!(of_services(&world, ["ours", "theirs"]), [NODES, "198.51.100.1"]);
    set(&mut world, "address-pool", "198.51.100.0/29");
    assert_eq!(of_services(&world, ["ours", "theirs"]), ["198.51.100.2", "198.51.100.1"]);
    assert_eq!(held(&world).get("198.51.100.1"), None);
    set(&mut world, "disable", "load-balancer");
    assert_eq!(of_services(&world, ["ours", "theirs"]), ["", "198.51.100.1"]);
}

#[test]
fn load_balancer_keeps_no_port_from_a_reserved_host() {
    for (owners, expected) in [("shop", ""), ("shop default", NODES)] {
        let mut world = world();
        create_settings(&mut world, json!({"reserved-hosts": format!("shop.test {owners}")}));
        create_service(&mut world, "edge", 80, json!({}));
        create_service(&mut world, "db", 5432, json!({}));
        assert_eq!(of_services(&world, ["edge", "db"]), [NODES; 2], "the proxies serve no host");
        create_ingress(&mut world);
        assert_eq!(of_services(&world, ["edge", "db"]), [expected, NODES], "{owners}");
    }
}
