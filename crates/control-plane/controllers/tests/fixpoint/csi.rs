//! The attachment of CSI volumes, and the calls to a driver that has no sidecars.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use kontiki_base::resources::ResourceId;
use kontiki_controllers::ApiRequest;
use serde_json::{Value, json};

use crate::world::World;

const ATTACHMENTS: &str = "volumeattachments.storage.k8s.io";
const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const DRIVERS: &str = "csidrivers.storage.k8s.io";
const DRIVER: &str = "disks.example.com";

/// The method and the request of each call to the driver.
pub type Calls = Rc<RefCell<Vec<(String, Value)>>>;

/// Installs a fake driver that records its calls.
pub fn fake_driver(
    world: &mut World,
    respond: impl Fn(&str, &Value) -> Result<Value, String> + 'static,
) -> Calls {
    let calls = Calls::default();
    let recorded = Rc::clone(&calls);
    world.api = Some(Box::new(move |api_request: &ApiRequest| {
        let request: Value = serde_json::from_str(api_request.body.as_ref().unwrap()).unwrap();
        let method = api_request.path.rsplit('/').next().unwrap();
        recorded.borrow_mut().push((method.to_owned(), request.clone()));
        respond(method, &request)
    }));
    calls
}

pub fn methods(calls: &Calls) -> Vec<String> {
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

/// A pod that uses the claim and is pinned to a node.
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
    let all = snapshot.list(&ResourceId::new(ATTACHMENTS), None, None);
    let nodes = all.map(|it| it.value()["spec"]["nodeName"].as_str().unwrap().to_owned());
    nodes.collect()
}

#[test]
fn single_node_volume_is_detached_before_it_moves() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "disks", "csi": {"driver": DRIVER, "volumeHandle": "h"}},
    });
    world.create(VOLUMES, volume);
    world.create(CLAIMS, claim());
    world.create_and_settle("pods", pod("first", "n1"));
    assert_eq!(attached_to(&world), ["n1"]);
    world.create_and_settle("pods", pod("second", "n2"));
    assert_eq!(attached_to(&world), ["n1"], "one at a time");

    let in_use = json!([format!("kubernetes.io/csi/{DRIVER}^h")]);
    world.edit("nodes", "", "n1", |node| node["status"]["volumesInUse"] = in_use);
    world.delete_and_settle("pods", "default", "first");
    assert_eq!(attached_to(&world), ["n1"], "its node still uses it");
    world.edit_and_settle("nodes", "", "n1", |node| node["status"]["volumesInUse"] = json!([]));
    assert_eq!(attached_to(&world), ["n2"]);

    world.edit_and_settle(DRIVERS, "", DRIVER, |driver| {
        driver["spec"]["attachRequired"] = json!(false)
    });
    assert!(attached_to(&world).is_empty(), "there is nothing to attach");
}

#[test]
fn volume_of_an_out_of_service_node_is_detached_at_once() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "disks", "csi": {"driver": DRIVER, "volumeHandle": "h"}},
    });
    world.create(VOLUMES, volume);
    world.create(CLAIMS, claim());
    world.create_and_settle("pods", pod("first", "n1"));
    world.create_and_settle("pods", pod("second", "n2"));
    world.kubelet = false;
    world.edit_and_settle("nodes", "", "n1", |node| {
        node["status"]["volumesInUse"] = json!([format!("kubernetes.io/csi/{DRIVER}^h")]);
        node["status"]["conditions"][0]["status"] = json!("Unknown");
    });
    assert_eq!(attached_to(&world), ["n1"]);
    crate::lost_nodes::declare_out_of_service(&mut world, "n1");
    assert_eq!(attached_to(&world), ["n2"]);
}

#[test]
fn foreign_attachment_is_kept() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    let spec = json!({"attacher": "theirs.example.com", "nodeName": "n1",
        "source": {"persistentVolumeName": "unknown"}});
    let attachment = json!({"metadata": {"name": "theirs"}, "spec": spec});
    world.create_and_settle(ATTACHMENTS, attachment);
    assert_eq!(attached_to(&world), ["n1"]);
}

#[test]
fn driver_without_sidecars_gets_all_lifecycle_calls() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let calls = fake_driver(&mut world, |method, request| {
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
    world.create_and_settle("pods", pod("user", "n1"));
    let bound = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(bound["status"]["phase"], "Bound", "{bound}");
    let name = bound["spec"]["volumeName"].as_str().unwrap().to_owned();
    let volume = world.get(VOLUMES, "", &name).unwrap();
    assert_eq!(volume["spec"]["csi"]["volumeHandle"], "disk-1");
    let term = &volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
    assert_eq!(term["matchExpressions"][0]["key"], "zone");
    let snapshot = world.snapshot();
    let attachment =
        snapshot.list(&ResourceId::new(ATTACHMENTS), None, None).next().unwrap().value();
    assert_eq!(attachment["status"]["attachmentMetadata"]["device"], "sda");

    world.edit_and_settle(CLAIMS, "default", "data", |claim| {
        claim["spec"]["resources"]["requests"]["storage"] = json!("2Gi");
    });
    let grown = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(grown["status"]["capacity"]["storage"], "2Gi", "{grown}");
    assert!(grown["status"]["conditions"].is_null(), "{grown}");

    // The PersistentVolume may be deleted first. It must stay until the driver has deleted the
    // volume.
    world.delete_and_settle(VOLUMES, "", &name);
    world.delete("pods", "default", "user");
    world.delete_and_settle(CLAIMS, "default", "data");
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
fn preprovisioned_volume_is_detached_but_not_deleted() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let calls = fake_driver(&mut world, |_, _| Ok(json!({})));
    let secret = json!({"name": "key", "namespace": "default"});
    world.create("secrets", json!({"metadata": secret}));
    let source =
        json!({"driver": DRIVER, "volumeHandle": "h", "controllerPublishSecretRef": secret});
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "disks", "persistentVolumeReclaimPolicy": "Delete", "csi": source},
    });
    world.create_and_settle(VOLUMES, volume);
    world.create(CLAIMS, claim());
    world.create_and_settle("pods", pod("user", "n1"));
    assert_eq!(attached_to(&world), ["n1"]);
    world.delete("secrets", "default", "key");
    world.delete("pods", "default", "user");
    world.delete_and_settle(CLAIMS, "default", "data");
    let volume = world.get(VOLUMES, "", "disk").unwrap();
    assert_eq!(volume["status"]["phase"], "Released");
    let expected = ["ControllerPublishVolume", "ControllerUnpublishVolume"];
    assert_eq!(methods(&calls), expected);
    assert_eq!(calls.borrow()[1].1["secrets"], json!({}));
}

#[test]
fn claim_deleted_during_provisioning_leaks_no_volume() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let is_late = Rc::new(Cell::new(true));
    let late = Rc::clone(&is_late);
    let calls = fake_driver(&mut world, move |_, _| {
        if late.get() {
            Err("timed out".to_owned())
        } else {
            Ok(json!({"volume": {"volume_id": "disk-1"}}))
        }
    });
    world.create_and_settle(CLAIMS, claim());
    world.delete_and_settle(CLAIMS, "default", "data");
    let held = world.get(CLAIMS, "default", "data");
    assert!(held.is_some(), "there may be a volume");
    is_late.set(false);
    world.advance(20_000);
    assert_eq!(world.get(CLAIMS, "default", "data"), None);
    assert!(world.list(VOLUMES, "").is_empty());
    assert_eq!(methods(&calls), ["CreateVolume", "CreateVolume", "DeleteVolume"]);
}

#[test]
fn claim_is_deleted_even_if_its_class_or_secret_is_gone() {
    const CLASSES: &str = "storageclasses.storage.k8s.io";
    for (resource, namespace, name) in [(CLASSES, "", "disks"), ("secrets", "default", "key")] {
        let mut world = World::new();
        with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
        let secret = json!({"name": "key", "namespace": "default"});
        world.create("secrets", json!({"metadata": secret, "data": {"k": "dg=="}}));
        world.edit(CLASSES, "", "disks", |class| {
            class["parameters"] = json!({
                "csi.storage.k8s.io/provisioner-secret-name": "key",
                "csi.storage.k8s.io/provisioner-secret-namespace": "default",
            });
        });
        fake_driver(&mut world, |_, request| {
            if request["secrets"] == json!({}) {
                Ok(json!({"error": {"code": 3, "message": "no key"}}))
            } else {
                Err("timed out".to_owned())
            }
        });
        world.create_and_settle(CLAIMS, claim());
        world.delete(resource, namespace, name);
        world.delete_and_settle(CLAIMS, "default", "data");
        assert_eq!(world.get(CLAIMS, "default", "data"), None, "{resource}");
    }
}

#[test]
fn provisioning_respects_topology_and_rejects_data_sources() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    world.edit("nodes", "", "n2", |node| {
        node["metadata"]["labels"]["zone"] = json!("b");
    });
    world.edit("storageclasses.storage.k8s.io", "", "disks", |class| {
        let only = json!({"key": "zone", "values": ["b"]});
        class["allowedTopologies"] = json!([{"matchLabelExpressions": [only]}]);
    });
    let calls =
        fake_driver(&mut world, |_, request| Ok(json!({"volume": {"volume_id": request["name"]}})));
    world.create_and_settle(CLAIMS, claim());
    let mut copy = claim();
    copy["metadata"]["name"] = json!("copy");
    copy["spec"]["dataSource"] = json!({"kind": "PersistentVolumeClaim", "name": "data"});
    world.create_and_settle(CLAIMS, copy);
    let copy = world.get(CLAIMS, "default", "copy").unwrap();
    assert_eq!(copy["status"]["phase"], "Pending");
    // A driver without topology keys gets no accessibility requirements.
    world.edit("csinodes.storage.k8s.io", "", "n2", |node| {
        node["spec"]["drivers"][0]["topologyKeys"] = json!([]);
    });
    let mut plain = claim();
    plain["metadata"]["name"] = json!("plain");
    world.create_and_settle(CLAIMS, plain);
    let calls = calls.borrow();
    let topologies: Vec<&Value> = calls
        .iter()
        .map(|it| &it.1["accessibility_requirements"])
        .map(|it| &it["requisite"])
        .collect();
    assert_eq!(topologies, [&json!([{"segments": {"zone": "b"}}]), &Value::Null]);
}

#[test]
fn selected_node_is_cleared_if_it_cannot_provision() {
    const SELECTED: &str = "volume.kubernetes.io/selected-node";
    const REFUSING: &str = "storage.kontiki.io/refusing-nodes";
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    world.add_node("bare");
    world.edit("storageclasses.storage.k8s.io", "", "disks", |class| {
        class["volumeBindingMode"] = json!("WaitForFirstConsumer");
    });
    let calls =
        fake_driver(&mut world, |_, _| Ok(json!({"error": {"code": 8, "message": "no room"}})));
    world.create(CLAIMS, claim());
    let annotation = |world: &World, name: &str| {
        let claim = world.get(CLAIMS, "default", "data").unwrap();
        claim["metadata"]["annotations"][name].clone()
    };
    // `n1` has no capacity, and `bare` lacks the driver.
    for node in ["n1", "bare"] {
        world.edit_and_settle(CLAIMS, "default", "data", |claim| {
            claim["metadata"]["annotations"][SELECTED] = json!(node);
        });
        assert_eq!(annotation(&world, SELECTED), Value::Null, "{node}");
    }
    let refusing = annotation(&world, REFUSING);
    assert!(refusing.as_str().unwrap().ends_with("Z n1 bare"));
    assert_eq!(methods(&calls), ["CreateVolume"]);
    world.advance(30_000);
    assert_eq!(annotation(&world, REFUSING), Value::Null, "refusals should expire");
}

#[test]
fn failed_provisioning_is_retried() {
    let mut world = World::new();
    with_driver(&mut world, json!({"storage.kontiki.io/controller": "true"}));
    let is_full = Rc::new(RefCell::new(true));
    let full = Rc::clone(&is_full);
    world.api = Some(Box::new(move |_: &ApiRequest| {
        Ok(if *full.borrow() {
            json!({"error": {"code": 8, "message": "no room"}})
        } else {
            json!({"volume": {"volume_id": "disk-1"}})
        })
    }));
    world.create_and_settle(CLAIMS, claim());
    let pending = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(pending["status"]["phase"], "Pending");
    *is_full.borrow_mut() = false;
    world.advance(20_000);
    let bound = world.get(CLAIMS, "default", "data").unwrap();
    assert_eq!(bound["status"]["phase"], "Bound");
    assert_eq!(bound["status"]["capacity"]["storage"], "1Gi");
}

/// A claim of 1Gi that a pod uses, and whose volume a resizer sidecar has expanded.
fn add_used_volume_of_2gi(world: &mut World) {
    let volume = json!({
        "metadata": {"name": "disk"},
        "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "disks", "csi": {"driver": DRIVER, "volumeHandle": "h"}},
    });
    world.create(VOLUMES, volume);
    world.create(CLAIMS, claim());
    world.create_and_settle("pods", pod("user", "n1"));
    world.edit(VOLUMES, "", "disk", |volume| volume["spec"]["capacity"]["storage"] = json!("2Gi"));
}

#[test]
fn node_finishes_the_resizers_expansion_before_the_next() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    let calls = fake_driver(&mut world, |_, _| Ok(json!({})));
    add_used_volume_of_2gi(&mut world);
    let condition = |name: &str| json!({"type": name, "status": "True"});
    world.edit_and_settle(CLAIMS, "default", "data", |claim| {
        claim["spec"]["resources"]["requests"]["storage"] = json!("3Gi");
        claim["status"]["allocatedResourceStatuses"] = json!({"storage": "NodeResizePending"});
        claim["status"]["conditions"] =
            json!(["FileSystemResizePending", "ModifyingVolume"].map(condition));
    });
    assert_eq!(calls.borrow()[0].1["capacity_range"]["required_bytes"], 2_i64 << 30);
    let status = &world.get(CLAIMS, "default", "data").unwrap()["status"];
    assert_eq!(status["capacity"]["storage"], "2Gi");
    assert_eq!(status["allocatedResourceStatuses"], Value::Null);
    assert_eq!(status["conditions"].as_array().unwrap().len(), 1);
    assert_eq!(status["conditions"][0]["type"], "ModifyingVolume");
}

#[test]
fn failed_expansion_on_the_node_becomes_infeasible_when_the_request_changes() {
    let mut world = World::new();
    with_driver(&mut world, json!({}));
    fake_driver(&mut world, |_, _| Ok(json!({"error": {"code": 13, "message": "broken"}})));
    add_used_volume_of_2gi(&mut world);
    world.edit_and_settle(CLAIMS, "default", "data", |claim| {
        claim["spec"]["resources"]["requests"]["storage"] = json!("2Gi");
        let status = &mut claim["status"];
        status["allocatedResources"] = json!({"storage": "2Gi"});
        status["allocatedResourceStatuses"] = json!({"storage": "NodeResizePending"});
        status["conditions"] = json!([{"type": "FileSystemResizePending", "status": "True"}]);
    });
    let status = |world: &World| world.get(CLAIMS, "default", "data").unwrap()["status"].clone();
    assert_eq!(status(&world)["allocatedResourceStatuses"]["storage"], "NodeResizeInProgress");
    assert_eq!(status(&world)["conditions"][1]["type"], "NodeResizeError");

    world.edit_and_settle(CLAIMS, "default", "data", |claim| {
        claim["spec"]["resources"]["requests"]["storage"] = json!("1536Mi");
    });
    world.advance(20_000);
    assert_eq!(status(&world)["allocatedResourceStatuses"]["storage"], "NodeResizeInfeasible");
}
