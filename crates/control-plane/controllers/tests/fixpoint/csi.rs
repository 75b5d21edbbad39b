//! Volumes of drivers: which are attached to which nodes, and the calls of a driver that has no sidecars.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use kontiki_controllers::{Propagation, Question};
use serde_json::{Value, json};

use crate::world::World;

const ATTACHMENTS: &str = "volumeattachments.storage.k8s.io";
const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const DRIVERS: &str = "csidrivers.storage.k8s.io";
const DRIVER: &str = "disks.example.com";

/// What a driver was asked: methods and requests.
type Calls = Rc<RefCell<Vec<(String, Value)>>>;

/// Notes a driver's calls, and answers them.
fn listen(
    world: &mut World,
    answer: impl Fn(&str, &Value) -> Result<Value, String> + 'static,
) -> Calls {
    let calls = Calls::default();
    let heard = Rc::clone(&calls);
    world.api = Some(Box::new(move |question: &Question| {
        let request: Value = serde_json::from_str(question.body.as_ref().unwrap()).unwrap();
        let method = question.path.rsplit('/').next().unwrap();
        heard
            .borrow_mut()
            .push((method.to_owned(), request.clone()));
        answer(method, &request)
    }));
    calls
}

fn methods(calls: &Calls) -> Vec<String> {
    let calls = calls.borrow();
    calls.iter().map(|(method, _)| method.clone()).collect()
}

fn with_driver(world: &mut World, annotations: Value) {
    for name in ["n1", "n2"] {
        world.add_node(name);
        let driver =
            json!({"name": DRIVER, "nodeID": format!("id-of-{name}"), "topologyKeys": ["zone"]});
        let node = json!({"metadata": {"name": name}, "spec": {"drivers": [driver]}});
        world.create("csinodes.storage.k8s.io", node);
        world.edit("nodes", "", name, |node| {
            node["metadata"]["labels"]["zone"] = json!("a");
        });
    }
    let driver = json!({"metadata": {"name": DRIVER, "annotations": annotations}, "spec": {}});
    world.create(DRIVERS, driver);
    let class = json!({"metadata": {"name": "disks"}, "provisioner": DRIVER,
        "allowVolumeExpansion": true, "reclaimPolicy": "Delete", "volumeBindingMode": "Immediate"});
    world.create("storageclasses.storage.k8s.io", class);
}

fn claim() -> Value {
    json!({
        "metadata": {"name": "data", "namespace": "default"},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "disks",
            "resources": {"requests": {"storage": "1Gi"}}},
    })
}

/// A pod that uses the claim, on a node that it names itself.
fn pod(name: &str, node: &str) -> Value {
    let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
    let terms = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
    let affinity = json!({"requiredDuringSchedulingIgnoredDuringExecution": terms});
    json!({
        "metadata": {"name": name, "namespace": "default"},
        "spec": {"nodeName": node, "affinity": {"nodeAffinity": affinity},
            "containers": [{"name": "c", "image": "i"}],
            "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]},
    })
}

fn attached_to(world: &World) -> Vec<String> {
    let snapshot = world.snapshot();
    let all = snapshot.list(ATTACHMENTS, None, None);
    let nodes = all.map(|it| it.value()["spec"]["nodeName"].as_str().unwrap().to_owned());
    nodes.collect()
}

#[test]
fn a_volume_for_one_node_is_attached_to_the_next_when_it_is_off_the_last() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "disks", "csi": {"driver": DRIVER, "volumeHandle": "h"}},
    });
    world.create(VOLUMES, volume);
    world.create(CLAIMS, claim());
    world.create("pods", pod("first", "n1"));
    world.settle();
    assert_eq!(attached_to(&world), ["n1"]);
    world.create("pods", pod("second", "n2"));
    world.settle();
    assert_eq!(attached_to(&world), ["n1"], "one at a time");

    let in_use = json!([format!("kubernetes.io/csi/{DRIVER}^h")]);
    world.edit("nodes", "", "n1", |node| {
        node["status"]["volumesInUse"] = in_use
    });
    world.delete("pods", "default", "first", Propagation::Background);
    world.settle();
    assert_eq!(attached_to(&world), ["n1"], "its node still uses it");
    world.edit("nodes", "", "n1", |node| {
        node["status"]["volumesInUse"] = json!([])
    });
    world.settle();
    assert_eq!(attached_to(&world), ["n2"]);

    world.edit(DRIVERS, "", DRIVER, |driver| {
        driver["spec"]["attachRequired"] = json!(false)
    });
    world.settle();
    assert!(attached_to(&world).is_empty(), "there is nothing to attach");
}

#[test]
fn an_attachment_that_somebody_else_made_stays() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    let spec = json!({"attacher": "theirs.example.com", "nodeName": "n1",
        "source": {"persistentVolumeName": "unknown"}});
    let attachment = json!({"metadata": {"name": "theirs"}, "spec": spec});
    world.create(ATTACHMENTS, attachment);
    world.settle();
    assert_eq!(attached_to(&world), ["n1"]);
}

#[test]
fn a_driver_without_sidecars_is_asked_for_all_that_they_would_do() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let calls = listen(&mut world, |method, request| {
        Ok(match method {
            "CreateVolume" => json!({"volume": {
                "volume_id": "disk-1", "capacity_bytes": 1_i64 << 30, "volume_context": {"k": "v"},
                "accessible_topology": request["accessibility_requirements"]["requisite"]}}),
            "ControllerPublishVolume" => json!({"publish_context": {"device": "sda"}}),
            "ControllerExpandVolume" => json!({"node_expansion_required": true}),
            _ => json!({}),
        })
    });
    world.create(CLAIMS, claim());
    world.create("pods", pod("user", "n1"));
    world.settle();
    let bound = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(bound["status"]["phase"], "Bound", "{bound}");
    let name = bound["spec"]["volumeName"].as_str().unwrap().to_owned();
    let volume = world.get(VOLUMES, "", &name).unwrap();
    assert_eq!(volume["spec"]["csi"]["volumeHandle"], "disk-1");
    let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
    assert_eq!(term["matchExpressions"][0]["key"], "zone");
    let snapshot = world.snapshot();
    let attachment = snapshot
        .list(ATTACHMENTS, None, None)
        .next()
        .unwrap()
        .value();
    assert_eq!(attachment["status"]["attachmentMetadata"]["device"], "sda");

    world.edit(CLAIMS, "default", "data", |claim| {
        claim["spec"]["resources"]["requests"]["storage"] = json!("2Gi");
    });
    world.settle();
    let grown = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(grown["status"]["capacity"]["storage"], "2Gi", "{grown}");
    assert!(grown["status"]["conditions"].is_null(), "{grown}");

    // Whoever deletes all at once may begin with the volume: its object stays until all is done.
    world.delete(VOLUMES, "", &name, Propagation::Background);
    world.settle();
    world.delete("pods", "default", "user", Propagation::Background);
    world.delete(CLAIMS, "default", "data", Propagation::Background);
    world.settle();
    assert_eq!(world.get(VOLUMES, "", &name), None);
    assert!(attached_to(&world).is_empty());
    let expected = [
        "CreateVolume",
        "ControllerPublishVolume",
        "ControllerExpandVolume",
        "NodeExpandVolume",
        "ControllerUnpublishVolume",
        "DeleteVolume",
    ];
    assert_eq!(methods(&calls), expected);
    assert_eq!(calls.borrow()[1].1["node_id"], "id-of-n1");
}

#[test]
fn a_volume_that_was_there_before_is_taken_off_and_not_destroyed() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let calls = listen(&mut world, |_, _| Ok(json!({})));
    let secret = json!({"name": "key", "namespace": "default"});
    world.create("secrets", json!({"metadata": secret}));
    let source =
        json!({"driver": DRIVER, "volumeHandle": "h", "controllerPublishSecretRef": secret});
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "disks", "persistentVolumeReclaimPolicy": "Delete", "csi": source},
    });
    world.create(VOLUMES, volume);
    world.settle();
    world.create(CLAIMS, claim());
    world.create("pods", pod("user", "n1"));
    world.settle();
    assert_eq!(attached_to(&world), ["n1"]);
    world.delete("secrets", "default", "key", Propagation::Background);
    world.delete("pods", "default", "user", Propagation::Background);
    world.delete(CLAIMS, "default", "data", Propagation::Background);
    world.settle();
    let volume = world.get(VOLUMES, "", "disk").unwrap();
    assert_eq!(volume["status"]["phase"], "Failed");
    let expected = ["ControllerPublishVolume", "ControllerUnpublishVolume"];
    assert_eq!(methods(&calls), expected);
    assert_eq!(calls.borrow()[1].1["secrets"], json!({}));
}

#[test]
fn a_volume_whose_claim_goes_while_it_is_made_goes_too() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let is_late = Rc::new(Cell::new(true));
    let late = Rc::clone(&is_late);
    let calls = listen(&mut world, move |_, _| {
        if late.get() {
            Err("no answer in time".to_owned())
        } else {
            Ok(json!({"volume": {"volume_id": "disk-1"}}))
        }
    });
    world.create(CLAIMS, claim());
    world.settle();
    world.delete(CLAIMS, "default", "data", Propagation::Background);
    world.settle();
    let held = world.get(CLAIMS, "default", "data");
    assert!(held.is_some(), "there may be a volume");
    is_late.set(false);
    world.now_ms += 20_000;
    world.settle();
    assert_eq!(world.get(CLAIMS, "default", "data"), None);
    assert!(world.list(VOLUMES, "").is_empty());
    assert_eq!(
        methods(&calls),
        ["CreateVolume", "CreateVolume", "DeleteVolume"]
    );
}

#[test]
fn a_claim_goes_though_its_class_or_secret_went_first() {
    const CLASSES: &str = "storageclasses.storage.k8s.io";
    for (resource, namespace, name) in [(CLASSES, "", "disks"), ("secrets", "default", "key")] {
        let mut world = World::new();
        with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
        let secret = json!({"name": "key", "namespace": "default"});
        world.create(
            "secrets",
            json!({"metadata": secret, "data": {"k": "dg=="}}),
        );
        world.edit(CLASSES, "", "disks", |class| {
            class["parameters"] = json!({
                "csi.storage.k8s.io/provisioner-secret-name": "key",
                "csi.storage.k8s.io/provisioner-secret-namespace": "default",
            });
        });
        listen(&mut world, |_, request| {
            if request["secrets"] == json!({}) {
                Ok(json!({"error": {"code": 3, "message": "no key"}}))
            } else {
                Err("no answer in time".to_owned())
            }
        });
        world.create(CLAIMS, claim());
        world.settle();
        world.delete(resource, namespace, name, Propagation::Background);
        world.delete(CLAIMS, "default", "data", Propagation::Background);
        world.settle();
        assert_eq!(world.get(CLAIMS, "default", "data"), None, "{resource}");
    }
}

#[test]
fn a_volume_is_asked_for_where_its_class_allows_and_never_for_a_copy() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    world.edit("nodes", "", "n2", |node| {
        node["metadata"]["labels"]["zone"] = json!("b");
    });
    world.edit("storageclasses.storage.k8s.io", "", "disks", |class| {
        let only = json!({"key": "zone", "values": ["b"]});
        class["allowedTopologies"] = json!([{"matchLabelExpressions": [only]}]);
    });
    let calls = listen(&mut world, |_, request| {
        Ok(json!({"volume": {"volume_id": request["name"]}}))
    });
    world.create(CLAIMS, claim());
    world.settle();
    let mut copy = claim();
    copy["metadata"]["name"] = json!("copy");
    copy["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "data"});
    world.create(CLAIMS, copy);
    world.settle();
    let copy = world.get(CLAIMS, "default", "copy").unwrap();
    assert_eq!(copy["status"]["phase"], "Pending");
    // A driver that knows no places is told none.
    world.edit("csinodes.storage.k8s.io", "", "n2", |node| {
        node["spec"]["drivers"][0]["topologyKeys"] = json!([]);
    });
    let mut plain = claim();
    plain["metadata"]["name"] = json!("plain");
    world.create(CLAIMS, plain);
    world.settle();
    let calls = calls.borrow();
    let places = calls.iter().map(|it| &it.1["accessibility_requirements"]);
    let places: Vec<&Value> = places.map(|it| &it["requisite"]).collect();
    assert_eq!(
        places,
        [&json!([{"segments": {"zone": "b"}}]), &Value::Null]
    );
}

#[test]
fn a_claim_goes_on_from_nodes_that_cannot_have_its_volume() {
    const SELECTED: &str = "volume.kubernetes.io/selected-node";
    const REFUSING: &str = "storage.kontiki.io/refusing-nodes";
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    world.add_node("bare");
    world.edit("storageclasses.storage.k8s.io", "", "disks", |class| {
        class["volumeBindingMode"] = json!("WaitForFirstConsumer");
    });
    let calls = listen(&mut world, |_, _| {
        Ok(json!({"error": {"code": 8, "message": "no room"}}))
    });
    world.create(CLAIMS, claim());
    let told = |world: &World, name: &str| {
        let claim = world.get(CLAIMS, "default", "data").unwrap();
        claim["metadata"]["annotations"][name].clone()
    };
    // One is full, the other has no such driver.
    for node in ["n1", "bare"] {
        world.edit(CLAIMS, "default", "data", |claim| {
            claim["metadata"]["annotations"][SELECTED] = json!(node);
        });
        world.settle();
        assert_eq!(told(&world, SELECTED), Value::Null, "{node}");
    }
    let refusing = told(&world, REFUSING);
    assert!(refusing.as_str().unwrap().ends_with("Z n1 bare"));
    assert_eq!(methods(&calls), ["CreateVolume"]);
    world.now_ms += 30_000;
    world.settle();
    assert_eq!(
        told(&world, REFUSING),
        Value::Null,
        "there may be room again"
    );
}

#[test]
fn a_driver_that_fails_is_asked_again_and_the_claim_says_why() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let is_full = Rc::new(RefCell::new(true));
    let full = Rc::clone(&is_full);
    world.api = Some(Box::new(move |_: &Question| {
        Ok(if *full.borrow() {
            json!({"error": {"code": 8, "message": "no room"}})
        } else {
            json!({"volume": {"volume_id": "disk-1"}})
        })
    }));
    world.create(CLAIMS, claim());
    world.settle();
    let pending = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(pending["status"]["phase"], "Pending");
    *is_full.borrow_mut() = false;
    world.now_ms += 20_000;
    world.settle();
    let bound = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(bound["status"]["phase"], "Bound");
    assert_eq!(bound["status"]["capacity"]["storage"], "1Gi");
}
