//! StorageVersionMigrations.

use std::cell::RefCell;
use std::rc::Rc;

use kontiki_scheme::custom::CRD_RESOURCE;
use serde_json::{Value, json};

use crate::custom_resources::{definition, widget};
use crate::world::World;

const MIGRATIONS: &str = "storageversionmigrations.storagemigration.k8s.io";
const WIDGETS: &str = "widgets.shop.example.com";

fn migrate(world: &mut World, group: &str, resource: &str) {
    let spec = json!({"resource": {"group": group, "resource": resource}});
    world.create_and_settle(MIGRATIONS, json!({"metadata": {"name": resource}, "spec": spec}));
}

/// The type and message of the condition that is true.
fn state(world: &World, name: &str) -> Value {
    let migration = world.get(MIGRATIONS, "", name).unwrap();
    let mut conditions = migration["status"]["conditions"].as_array().unwrap().iter();
    let found = conditions.find(|it| it["status"] == "True").unwrap();
    json!([found["type"], found["message"]])
}

#[test]
fn old_version_leaves_the_definition_only_when_no_object_is_stored_in_it() {
    let mut world = World::new();
    world.create_and_settle(CRD_RESOURCE, definition("widgets", "Widget"));
    world.step();
    world.create_and_settle(WIDGETS, widget("a", "default"));
    world.edit_and_settle(CRD_RESOURCE, "", WIDGETS, |definition| {
        let mut v2 = definition["spec"]["versions"][0].clone();
        v2["name"] = json!("v2");
        definition["spec"]["versions"][0]["storage"] = json!(false);
        definition["spec"]["versions"].as_array_mut().unwrap().push(v2);
        definition["status"]["storedVersions"] = json!(["v1", "v2"]);
    });
    let stored_versions = |world: &World| {
        world.get(CRD_RESOURCE, "", WIDGETS).unwrap()["status"]["storedVersions"].clone()
    };
    let paths = Rc::new(RefCell::new(Vec::new()));
    let asked = Rc::clone(&paths);
    world.api = Some(Box::new(move |request| {
        assert!(request.is_patch());
        asked.borrow_mut().push(request.path.clone());
        Err("the webhook is down".to_owned())
    }));

    migrate(&mut world, "shop.example.com", "widgets");
    world.advance(10_000);
    assert_eq!(*paths.borrow(), ["/apis/shop.example.com/v2/namespaces/default/widgets/a"; 2]);
    let running = state(&world, "widgets");
    assert!(
        running[0] == "Running" && running[1].as_str().unwrap().ends_with("the webhook is down"),
        "{running}"
    );
    assert_eq!(stored_versions(&world), json!(["v1", "v2"]));

    world.edit(WIDGETS, "default", "a", |widget| {
        widget["apiVersion"] = json!("shop.example.com/v2")
    });
    world.advance(10_000);
    assert_eq!(state(&world, "widgets")[0], "Succeeded");
    assert_eq!(stored_versions(&world), json!(["v2"]));
}

#[test]
fn built_in_resource_needs_no_writes_and_an_unknown_one_fails() {
    let mut world = World::new();
    migrate(&mut world, "apps", "deployments");
    assert_eq!(state(&world, "deployments")[0], "Succeeded");
    migrate(&mut world, "apps", "nothings");
    assert_eq!(state(&world, "nothings")[0], "Running");
    world.advance(60_000);
    let failed =
        json!(["Failed", "The resource nothings.apps is not stored and served by this cluster."]);
    assert_eq!(state(&world, "nothings"), failed);
}
