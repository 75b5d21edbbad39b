//! CRDs and custom resources: name conflicts, garbage collection and deletion.

use kontiki_scheme::custom::CRD_RESOURCE;
use serde_json::{Value, json};

use crate::world::World;

const WIDGETS: &str = "widgets.shop.example.com";

pub fn definition(plural: &str, kind: &str) -> Value {
    json!({
        "metadata": {"name": format!("{plural}.shop.example.com")},
        "spec": {"group": "shop.example.com", "scope": "Namespaced",
            "names": {"plural": plural, "kind": kind},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {
                "openAPIV3Schema": {"type": "object",
                    "x-kubernetes-preserve-unknown-fields": true}}}]},
    })
}

pub fn widget(name: &str, namespace: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": namespace}, "spec": {"size": 1}})
}

fn with_widgets() -> World {
    let mut world = World::new();
    world.create_and_settle(CRD_RESOURCE, definition("widgets", "Widget"));
    // One more step refreshes the served kinds.
    world.step();
    world
}

fn condition(world: &World, name: &str, kind: &str) -> Value {
    let definition = world.get(CRD_RESOURCE, "", name).unwrap();
    let conditions = definition["status"]["conditions"].as_array().unwrap();
    let found = conditions.iter().find(|it| it["type"] == kind);
    found.cloned().unwrap_or_default()
}

#[test]
fn conflicting_crd_names_are_not_accepted() {
    let mut world = with_widgets();
    assert_eq!(condition(&world, WIDGETS, "Established")["status"], "True");
    let other = "gadgets.shop.example.com";
    world.create_and_settle(CRD_RESOURCE, definition("gadgets", "Widget"));
    let names = condition(&world, other, "NamesAccepted");
    assert_eq!(names["reason"], "ListKindConflict");
    assert_eq!(condition(&world, other, "Established")["status"], "False");
    world.delete_and_settle(CRD_RESOURCE, "", WIDGETS);
    assert_eq!(condition(&world, other, "Established")["status"], "True");
}

#[test]
fn custom_resources_are_garbage_collected() {
    let mut world = with_widgets();
    world.create("namespaces", json!({"metadata": {"name": "shop"}}));
    world.create(WIDGETS, widget("owner", "default"));
    world.create(WIDGETS, widget("other", "shop"));
    let uid = world.get(WIDGETS, "default", "owner").unwrap()["metadata"]["uid"].clone();
    let owners = json!([{"apiVersion": "shop.example.com/v1", "kind": "Widget",
        "name": "owner", "uid": uid}]);
    let mut owned = widget("owned", "default");
    owned["metadata"]["ownerReferences"] = owners.clone();
    world.create(WIDGETS, owned);
    let map = json!({"metadata": {"name": "map", "namespace": "default",
        "ownerReferences": owners}});
    world.create_and_settle("configmaps", map);
    world.delete_and_settle(WIDGETS, "default", "owner");
    assert!(world.get(WIDGETS, "default", "owned").is_none());
    assert!(world.get("configmaps", "default", "map").is_none());
    world.delete_and_settle("namespaces", "", "shop");
    world.advance(5_000);
    assert!(world.get(WIDGETS, "shop", "other").is_none());
    assert!(world.get("namespaces", "", "shop").is_none());
}

#[test]
fn crd_is_deleted_after_its_objects() {
    let mut world = with_widgets();
    let mut held = widget("held", "default");
    held["metadata"]["finalizers"] = json!(["example.com/wait"]);
    world.create(WIDGETS, held);
    world.create_and_settle(WIDGETS, widget("free", "default"));
    world.delete_and_settle(CRD_RESOURCE, "", WIDGETS);
    let terminating = condition(&world, WIDGETS, "Terminating");
    assert_eq!(terminating["reason"], "InstanceDeletionInProgress");
    assert!(world.get(WIDGETS, "default", "free").is_none());
    world.edit_and_settle(WIDGETS, "default", "held", |object| {
        object["metadata"].as_object_mut().unwrap().remove("finalizers");
    });
    assert!(world.get(WIDGETS, "default", "held").is_none());
    assert!(world.get(CRD_RESOURCE, "", WIDGETS).is_none());
}
