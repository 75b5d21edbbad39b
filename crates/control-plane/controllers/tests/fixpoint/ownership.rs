//! The owner references that controllers read and write.

use serde_json::{Value, json};

use crate::world::{World, deployment, template};

#[test]
fn reference_with_only_the_right_uid_does_not_make_a_pod_a_replica() {
    let mut world = World::with_controllers(&[
        "system-namespaces-controller",
        "namespace-controller",
        "deployment-controller",
        "replicaset-controller",
    ]);
    world.create_and_settle("deployments.apps", deployment("web", 1, "v1"));
    let metadata = world.list("pods", "default").remove(0)["metadata"].take();
    let owner = &metadata["ownerReferences"][0];
    let mut misnamed = owner.clone();
    misnamed["name"] = json!("other");
    for (namespace, owner) in [("kube-public", owner), ("default", &misnamed)] {
        let mut pod = template("web", "v1");
        pod["metadata"] = json!({"name": "copy", "namespace": namespace,
            "labels": metadata["labels"], "ownerReferences": [owner]});
        world.create_and_settle("pods", pod);
    }
    assert_eq!(world.list("pods", "default").len(), 2);
    assert_eq!(world.list("pods", "kube-public").len(), 1);
    assert_eq!(world.list("replicasets.apps", "default")[0]["status"]["replicas"], 1);
}

#[test]
fn mirrored_slice_follows_recreated_endpoints() {
    let mut world = World::with_controllers(&[
        "system-namespaces-controller",
        "namespace-controller",
        "endpoint-slice-mirroring-controller",
    ]);
    let metadata = json!({"name": "db", "namespace": "default"});
    let subsets = json!([{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 80}]}]);
    let endpoints = json!({"metadata": metadata, "subsets": subsets});
    world.create("services", json!({"metadata": metadata, "spec": {"ports": [{"port": 80}]}}));
    world.create_and_settle("endpoints", endpoints.clone());
    world.delete("endpoints", "default", "db");
    world.create_and_settle("endpoints", endpoints);
    let owners: Vec<Value> = world
        .list("endpointslices.discovery.k8s.io", "default")
        .iter()
        .map(|slice| slice["metadata"]["ownerReferences"][0]["uid"].clone())
        .collect();
    let uid = world.get("endpoints", "default", "db").unwrap()["metadata"]["uid"].take();
    assert_eq!(owners, [uid]);
}

#[test]
fn generated_resource_claim_does_not_block_the_deletion_of_its_pod() {
    let mut world = World::new();
    world.kubelet = false;
    let metadata = json!({"name": "gpu", "namespace": "default"});
    let requests = json!([{"name": "gpu", "exactly": {"deviceClassName": "gpu"}}]);
    let spec = json!({"spec": {"devices": {"requests": requests}}});
    world.create_and_settle(
        "resourceclaimtemplates.resource.k8s.io",
        json!({"metadata": metadata, "spec": spec}),
    );
    let mut pod = template("gpu", "v1");
    pod["metadata"] = metadata;
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
    world.create_and_settle("pods", pod);
    let claim = world.list("resourceclaims.resource.k8s.io", "default").remove(0);
    let owner = &claim["metadata"]["ownerReferences"][0];
    assert_eq!(json!([owner["controller"], owner["blockOwnerDeletion"]]), json!([true, null]));
}
