//! Which devices a pod's ResourceClaims get, and on which node.

#![allow(missing_docs, clippy::unwrap_used)]

use std::sync::Arc;

use kontiki_scheduler::{Decision, Grant, Object, Scheduler};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const DRIVER: &str = "gpu.acme.com";

struct Told<'a>(&'a str, &'a Value);

impl Told<'_> {
    fn text(&self, field: &str) -> &str {
        self.1["metadata"][field].as_str().unwrap_or_default()
    }
}

impl Object for Told<'_> {
    fn resource(&self) -> &str {
        self.0
    }
    fn namespace(&self) -> &str {
        self.text("namespace")
    }
    fn name(&self) -> &str {
        self.text("name")
    }
    fn uid(&self) -> &str {
        self.text("uid")
    }
    fn typed<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        Some(Arc::new(T::deserialize(self.1).unwrap()))
    }
}

fn tell(scheduler: &mut Scheduler, resource: &str, object: &Value) {
    scheduler.observe(&Told(resource, object), true, 0);
}

/// Two nodes with two devices each: one large and one small, wired to sockets.
fn cluster() -> Scheduler {
    let mut scheduler = Scheduler::default();
    for name in ["n1", "n2"] {
        let node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "spec": {},
            "status": {"allocatable": {"cpu": "64", "memory": "16Gi", "pods": "110"}},
        });
        tell(&mut scheduler, "nodes", &node);
        slice(&mut scheduler, name, 1, 1);
    }
    let expression = format!("device.driver == '{DRIVER}'");
    let class = json!({
        "metadata": {"name": "gpu"},
        "spec": {"selectors": [{"cel": {"expression": expression}}]},
    });
    tell(&mut scheduler, "deviceclasses.resource.k8s.io", &class);
    scheduler
}

fn slice(scheduler: &mut Scheduler, node: &str, generation: i64, n_slices: i64) {
    let device = |name: &str, memory: &str, socket: i64| {
        json!({
            "name": name,
            "attributes": {"model": {"string": name}, "socket": {"int": socket}},
            "capacity": {"memory": {"value": memory}},
        })
    };
    let slice = json!({
        "metadata": {"name": node},
        "spec": {
            "driver": DRIVER, "nodeName": node,
            "pool": {"name": node, "generation": generation, "resourceSliceCount": n_slices},
            "devices": [device("large", "80Gi", 0), device("small", "16Gi", 1)],
        },
    });
    tell(scheduler, "resourceslices.resource.k8s.io", &slice);
}

fn claim(scheduler: &mut Scheduler, name: &str, devices: Value) -> Value {
    let claim = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"devices": devices},
    });
    tell(scheduler, "resourceclaims.resource.k8s.io", &claim);
    claim
}

fn one(wants: Value) -> Value {
    let mut wants = wants;
    wants["deviceClassName"] = json!("gpu");
    json!({"requests": [{"name": "gpu", "exactly": wants}]})
}

/// Where a pod with a claim goes, and what its claim gets.
fn place(
    scheduler: &mut Scheduler,
    pod: &str,
    claim: &str,
) -> Result<(String, Vec<Grant>), String> {
    let pod = json!({
        "metadata": {"name": pod, "namespace": "default", "uid": pod},
        "spec": {
            "containers": [{"name": "c"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": claim}],
        },
    });
    tell(scheduler, "pods", &pod);
    match scheduler.schedule(0, 1).pop().unwrap() {
        Decision::Bind { node, pod } => Ok((node, scheduler.take_grants(&pod.uid))),
        Decision::Unschedulable { message, .. } => {
            let end = message.find(". preemption").unwrap();
            Err(message[..end].to_owned())
        }
    }
}

fn devices(grants: &[Grant]) -> Vec<String> {
    let allocations = grants.iter().filter_map(|grant| grant.allocation.as_ref());
    let devices = allocations.filter_map(|it| it.devices.as_ref()?.results.as_ref());
    let devices = devices.flatten();
    devices
        .map(|it| format!("{} {}", it.request, it.device))
        .collect()
}

#[test]
fn each_device_goes_to_one_claim_and_a_pod_to_where_its_claim_gets_some() {
    let mut scheduler = cluster();
    let large = one(json!({"selectors": [{"cel": {"expression": format!(
        "device.capacity['{DRIVER}'].memory.isGreaterThan(quantity('40Gi'))"
    )}}]}));
    let mut nodes = Vec::new();
    for name in ["a", "b"] {
        claim(&mut scheduler, name, large.clone());
        let (node, grants) = place(&mut scheduler, name, name).unwrap();
        assert_eq!(devices(&grants), ["gpu large"]);
        let allocation = grants[0].allocation.as_ref().unwrap();
        let terms = &allocation
            .node_selector
            .as_ref()
            .unwrap()
            .node_selector_terms;
        let named = &terms[0].match_fields.as_ref().unwrap()[0];
        assert_eq!(named.values.as_deref(), Some(&[node.clone()][..]));
        nodes.push(node);
    }
    nodes.sort();
    assert_eq!(nodes, ["n1", "n2"]);
    claim(&mut scheduler, "c", large);
    let refused = "0/2 nodes are available: 2 cannot allocate all claims";
    assert_eq!(place(&mut scheduler, "c", "c").unwrap_err(), refused);
    // A change of the claim that is older than its allocation does not free the device.
    claim(&mut scheduler, "a", one(json!({})));
    claim(&mut scheduler, "d", one(json!({"count": 2})));
    assert_eq!(place(&mut scheduler, "d", "d").unwrap_err(), refused);
    scheduler.bind_failed("a", 0);
    claim(&mut scheduler, "e", one(json!({"allocationMode": "All"})));
    let (_, grants) = place(&mut scheduler, "e", "e").unwrap();
    assert_eq!(devices(&grants), ["gpu large", "gpu small"]);
}

#[test]
fn a_claim_that_has_its_devices_draws_its_pods_to_them() {
    let mut scheduler = cluster();
    let mut shared = claim(&mut scheduler, "shared", one(json!({})));
    let (node, grants) = place(&mut scheduler, "first", "shared").unwrap();
    let waits = place(&mut scheduler, "second", "shared").unwrap_err();
    assert!(
        waits.contains("is in the process of being allocated"),
        "{waits}"
    );
    shared["status"] = json!({
        "allocation": grants[0].allocation,
        "reservedFor": [{"resource": "pods", "name": "first", "uid": "first"}],
    });
    tell(&mut scheduler, "resourceclaims.resource.k8s.io", &shared);
    for pod in ["third", "fourth", "fifth"] {
        let (there, grants) = place(&mut scheduler, pod, "shared").unwrap();
        assert_eq!(there, node);
        assert!(grants[0].allocation.is_none() && grants.len() == 1);
    }
}

#[test]
fn devices_of_a_pod_that_is_never_bound_wake_those_that_wait_for_them() {
    let mut scheduler = cluster();
    claim(&mut scheduler, "shared", one(json!({})));
    place(&mut scheduler, "first", "shared").unwrap();
    place(&mut scheduler, "second", "shared").unwrap_err();
    let first = json!({"metadata": {"name": "first", "namespace": "default", "uid": "first"}});
    scheduler.observe(&Told("pods", &first), false, 0);
    let decisions = scheduler.schedule(1_000, 1);
    assert!(matches!(&decisions[..], [Decision::Bind { pod, .. }] if pod.name == "second"));
}

#[test]
fn alternatives_are_tried_in_order_and_constraints_hold() {
    let mut scheduler = cluster();
    let none = json!([{"cel": {"expression": "device.attributes['gpu.acme.com'].socket == 7"}}]);
    let either = json!({"requests": [{"name": "gpu", "firstAvailable": [
        {"name": "best", "deviceClassName": "gpu", "selectors": none},
        {"name": "any", "deviceClassName": "gpu"},
    ]}]});
    claim(&mut scheduler, "either", either);
    let (_, grants) = place(&mut scheduler, "a", "either").unwrap();
    assert_eq!(devices(&grants), ["gpu/any large"]);
    let mut near = one(json!({"count": 2}));
    near["constraints"] = json!([{"matchAttribute": "gpu.acme.com/socket"}]);
    claim(&mut scheduler, "near", near);
    let refused = "0/2 nodes are available: 2 cannot allocate all claims";
    assert_eq!(place(&mut scheduler, "b", "near").unwrap_err(), refused);
}

#[test]
fn what_cannot_be_told_is_no_device() {
    let mut scheduler = cluster();
    let missing = place(&mut scheduler, "a", "missing").unwrap_err();
    assert!(
        missing.ends_with("resourceclaim \"missing\" not found"),
        "{missing}"
    );
    let unknown = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "tpu"}}]});
    claim(&mut scheduler, "tpu", unknown);
    let unknown = place(&mut scheduler, "b", "tpu").unwrap_err();
    assert!(
        unknown.ends_with("request r: device class tpu does not exist"),
        "{unknown}"
    );
    // A pool that is being replaced: only half of it is there.
    slice(&mut scheduler, "n1", 2, 2);
    slice(&mut scheduler, "n2", 2, 2);
    claim(&mut scheduler, "gpu", one(json!({})));
    assert!(place(&mut scheduler, "c", "gpu").is_err());
    slice(&mut scheduler, "n2", 3, 1);
    assert_eq!(place(&mut scheduler, "d", "gpu").unwrap().0, "n2");
}
