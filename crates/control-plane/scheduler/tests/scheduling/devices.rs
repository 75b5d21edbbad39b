//! Device allocation for a pod's ResourceClaims, and its effect on the choice of node.

use kontiki_base::resources::{PODS, ResourceId};
use kontiki_scheduler::{ClaimUpdate, Decision, FailureReason, Scheduler};
use serde_json::{Value, json};

use crate::json_object::JsonObject;

const DRIVER: &str = "gpu.acme.com";

fn observe(scheduler: &mut Scheduler, resource: &str, object: &Value) {
    scheduler.observe(&JsonObject(&ResourceId::new(resource), object), true, 0);
}

/// Two nodes, each with one large and one small device on different sockets.
fn cluster() -> Scheduler {
    let mut scheduler = Scheduler::default();
    for name in ["n1", "n2"] {
        let node = json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "spec": {},
            "status": {"allocatable": {"cpu": "64", "memory": "16Gi", "pods": "110"}},
        });
        observe(&mut scheduler, "nodes", &node);
        slice(&mut scheduler, name, 1, 1);
    }
    let expression = format!("device.driver == '{DRIVER}'");
    let class = json!({
        "metadata": {"name": "gpu"},
        "spec": {"selectors": [{"cel": {"expression": expression}}]},
    });
    observe(&mut scheduler, "deviceclasses.resource.k8s.io", &class);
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
    observe(scheduler, "resourceslices.resource.k8s.io", &slice);
}

fn claim(scheduler: &mut Scheduler, name: &str, devices: Value) -> Value {
    let claim = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"devices": devices},
    });
    observe(scheduler, "resourceclaims.resource.k8s.io", &claim);
    claim
}

fn gpu_request(mut request: Value) -> Value {
    request["deviceClassName"] = json!("gpu");
    json!({"requests": [{"name": "gpu", "exactly": request}]})
}

/// Schedules a pod that uses a claim. Returns its node and its claim updates, or the failure
/// message.
fn schedule(
    scheduler: &mut Scheduler,
    pod: &str,
    claim: &str,
) -> Result<(String, Vec<ClaimUpdate>), String> {
    let pod = json!({
        "metadata": {"name": pod, "namespace": "default", "uid": pod},
        "spec": {
            "containers": [{"name": "c"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": claim}],
        },
    });
    observe(scheduler, "pods", &pod);
    match scheduler.schedule(0, 1).pop().unwrap() {
        Decision::Bind { node, pod } => Ok((node, scheduler.take_claim_updates(&pod.uid))),
        Decision::Unschedulable { reason: FailureReason::SchedulerError, message, .. } => {
            Err(message)
        }
        Decision::Unschedulable { message, .. } => {
            let end = message.find(". preemption").unwrap();
            Err(message[..end].to_owned())
        }
    }
}

fn devices(grants: &[ClaimUpdate]) -> Vec<String> {
    let allocations = grants.iter().filter_map(|grant| grant.allocation.as_ref());
    allocations
        .filter_map(|it| it.devices.as_ref()?.results.as_ref())
        .flatten()
        .map(|it| format!("{} {}", it.request, it.device))
        .collect()
}

#[test]
fn devices_are_allocated_exclusively_and_determine_the_node() {
    let mut scheduler = cluster();
    let large = gpu_request(json!({"selectors": [{"cel": {"expression": format!(
        "device.capacity['{DRIVER}'].memory.isGreaterThan(quantity('40Gi'))"
    )}}]}));
    let mut nodes = Vec::new();
    for name in ["a", "b"] {
        claim(&mut scheduler, name, large.clone());
        let (node, grants) = schedule(&mut scheduler, name, name).unwrap();
        assert_eq!(devices(&grants), ["gpu large"]);
        let allocation = grants[0].allocation.as_ref().unwrap();
        let selector = allocation.node_selector.as_ref().unwrap();
        let named = &selector.node_selector_terms[0].match_fields.as_ref().unwrap()[0];
        assert_eq!(named.values.as_deref(), Some(&[node.clone()][..]));
        nodes.push(node);
    }
    nodes.sort();
    assert_eq!(nodes, ["n1", "n2"]);
    claim(&mut scheduler, "c", large);
    let failure = "0/2 nodes are available: 2 cannot allocate all claims";
    assert_eq!(schedule(&mut scheduler, "c", "c").unwrap_err(), failure);
    // An update of the claim that predates its allocation does not free the device.
    claim(&mut scheduler, "a", gpu_request(json!({})));
    claim(&mut scheduler, "d", gpu_request(json!({"count": 2})));
    assert_eq!(schedule(&mut scheduler, "d", "d").unwrap_err(), failure);
    scheduler.bind_failed("a", 0);
    let all = gpu_request(json!({"allocationMode": "All"}));
    claim(&mut scheduler, "e", all);
    let (_, grants) = schedule(&mut scheduler, "e", "e").unwrap();
    assert_eq!(devices(&grants), ["gpu large", "gpu small"]);
}

#[test]
fn pods_follow_an_allocated_claim_to_its_node() {
    let mut scheduler = cluster();
    let mut shared = claim(&mut scheduler, "shared", gpu_request(json!({})));
    let (node, grants) = schedule(&mut scheduler, "first", "shared").unwrap();
    let message = schedule(&mut scheduler, "second", "shared").unwrap_err();
    let expected = "is in the process of being allocated";
    assert!(message.contains(expected), "{message}");
    shared["status"] = json!({
        "allocation": grants[0].allocation,
        "reservedFor": [{"resource": "pods", "name": "first", "uid": "first"}],
    });
    observe(&mut scheduler, "resourceclaims.resource.k8s.io", &shared);
    for pod in ["third", "fourth", "fifth"] {
        let (other_node, grants) = schedule(&mut scheduler, pod, "shared").unwrap();
        assert_eq!(other_node, node);
        assert!(grants[0].allocation.is_none() && grants.len() == 1);
    }
}

#[test]
fn deleting_an_assumed_pod_requeues_pods_waiting_for_its_devices() {
    let mut scheduler = cluster();
    claim(&mut scheduler, "shared", gpu_request(json!({})));
    schedule(&mut scheduler, "first", "shared").unwrap();
    schedule(&mut scheduler, "second", "shared").unwrap_err();
    let first = json!({"metadata": {"name": "first", "namespace": "default", "uid": "first"}});
    scheduler.observe(&JsonObject(PODS, &first), false, 0);
    let decisions = scheduler.schedule(1_000, 1);
    assert!(matches!(&decisions[..], [Decision::Bind { pod, .. }] if pod.name == "second"));
}

#[test]
fn first_available_and_match_attribute_are_respected() {
    let mut scheduler = cluster();
    let no_match =
        json!([{"cel": {"expression": "device.attributes['gpu.acme.com'].socket == 7"}}]);
    let either = json!({"requests": [{"name": "gpu", "firstAvailable": [
        {"name": "best", "deviceClassName": "gpu", "selectors": no_match},
        {"name": "any", "deviceClassName": "gpu"},
    ]}]});
    claim(&mut scheduler, "either", either);
    let (_, grants) = schedule(&mut scheduler, "a", "either").unwrap();
    assert_eq!(devices(&grants), ["gpu/any large"]);
    let mut same_socket = gpu_request(json!({"count": 2}));
    same_socket["constraints"] = json!([{"matchAttribute": "gpu.acme.com/socket"}]);
    claim(&mut scheduler, "near", same_socket);
    let failure = "0/2 nodes are available: 2 cannot allocate all claims";
    assert_eq!(schedule(&mut scheduler, "b", "near").unwrap_err(), failure);
}

#[test]
fn missing_claims_missing_classes_and_incomplete_pools_are_unschedulable() {
    let mut scheduler = cluster();
    let missing = schedule(&mut scheduler, "a", "missing").unwrap_err();
    let expected = "resourceclaim \"missing\" not found";
    assert!(missing.ends_with(expected), "{missing}");
    let unknown = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "tpu"}}]});
    claim(&mut scheduler, "tpu", unknown);
    let unknown = schedule(&mut scheduler, "b", "tpu").unwrap_err();
    let expected = "request r: device class tpu does not exist";
    assert!(unknown.ends_with(expected), "{unknown}");
    // The driver is updating the pools: only one of two slices exists.
    slice(&mut scheduler, "n1", 2, 2);
    slice(&mut scheduler, "n2", 2, 2);
    claim(&mut scheduler, "gpu", gpu_request(json!({})));
    assert!(schedule(&mut scheduler, "c", "gpu").is_err());
    slice(&mut scheduler, "n2", 3, 1);
    assert_eq!(schedule(&mut scheduler, "d", "gpu").unwrap().0, "n2");
}

#[test]
fn tainted_devices_go_only_to_requests_that_tolerate_them() {
    let mut scheduler = cluster();
    let rule = |name: &str, selector: Value| json!({"metadata": {"name": name}, "spec": {"deviceSelector": selector, "taint": {"key": name, "effect": "NoSchedule"}}});
    for rule in [
        rule("drain", json!({"pool": "n1"})),
        rule("fan", json!({"device": "large"})),
        rule("none", Value::Null),
    ] {
        observe(&mut scheduler, "devicetaintrules.resource.k8s.io", &rule);
    }
    claim(&mut scheduler, "a", gpu_request(json!({})));
    let (node, grants) = schedule(&mut scheduler, "a", "a").unwrap();
    assert_eq!((node.as_str(), devices(&grants)), ("n2", vec!["gpu small".to_owned()]));

    let tolerations = json!([{"key": "fan", "operator": "Exists"}]);
    claim(&mut scheduler, "b", gpu_request(json!({"tolerations": tolerations})));
    let (node, grants) = schedule(&mut scheduler, "b", "b").unwrap();
    let result = json!(grants[0].allocation)["devices"]["results"][0].clone();
    assert_eq!(
        json!([node, result["device"], result["tolerations"]]),
        json!(["n2", "large", tolerations])
    );

    claim(&mut scheduler, "c", gpu_request(json!({"tolerations": tolerations})));
    let failure = "0/2 nodes are available: 2 cannot allocate all claims";
    assert_eq!(schedule(&mut scheduler, "c", "c").unwrap_err(), failure);
}

#[test]
fn extended_resource_comes_from_a_device_plugin_or_else_from_its_class() {
    let mut scheduler = cluster();
    for (name, version, count) in [("n2", "v1.35.0-kontiki.0.1.0", "0"), ("plugin", "", "2")] {
        let status = json!({
            "allocatable": {"cpu": "64", "memory": "16Gi", "pods": "110", "acme.com/gpu": count},
            "nodeInfo": {"kubeletVersion": version},
        });
        observe(
            &mut scheduler,
            "nodes",
            &json!({"metadata": {"name": name}, "spec": {}, "status": status}),
        );
    }
    let resources = json!({"requests": {"acme.com/gpu": "2"}});
    let spec = json!({"initContainers": [{"name": "i", "resources": resources}], "containers": [{"name": "c", "resources": resources}]});
    let place = |scheduler: &mut Scheduler, name: &str| {
        observe(
            scheduler,
            "pods",
            &json!({"metadata": {"name": name, "namespace": "default", "uid": name}, "spec": spec}),
        );
        match scheduler.schedule(0, 1).pop().unwrap() {
            Decision::Bind { node, pod } => Some((node, scheduler.take_claim_updates(&pod.uid))),
            Decision::Unschedulable { .. } => None,
        }
    };
    assert_eq!(place(&mut scheduler, "a"), Some(("plugin".to_owned(), Vec::new())));

    let class =
        json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "acme.com/gpu"}});
    observe(&mut scheduler, "deviceclasses.resource.k8s.io", &class);
    let (node, grants) = place(&mut scheduler, "b").unwrap();
    assert_eq!((node.as_str(), grants[0].claim.as_str()), ("n1", "b-extended-resources-b"));
    assert_eq!(devices(&grants), ["container-1-request-0 large", "container-1-request-0 small"]);
    let mapping = |name: &str| json!({"containerName": name, "requestName": "container-1-request-0", "resourceName": "acme.com/gpu"});
    assert_eq!(
        json!(grants[0].extended.as_ref().unwrap().mappings),
        json!([mapping("c"), mapping("i")])
    );
    // n2 has free devices, but its agent would not pass them to the containers.
    assert_eq!(place(&mut scheduler, "c"), None);
}

#[test]
fn init_containers_borrow_the_devices_of_later_containers() {
    let container = |name: &str, count: &str| {
        let requests = json!({"deviceclass.resource.kubernetes.io/gpu": count});
        json!({"name": name, "resources": {"requests": requests}})
    };
    let mut sidecar = container("s", "1");
    sidecar["restartPolicy"] = json!("Always");
    for (inits, regular, requests_of_i) in [
        (json!([container("i", "2"), sidecar]), container("c", "1"), vec![1, 2]),
        (json!([sidecar, container("i", "1")]), json!({"name": "c"}), vec![1]),
        (json!([container("i", "1"), container("j", "2")]), json!({"name": "c"}), vec![1]),
        (json!([container("i", "2")]), container("c", "1"), vec![1, 0]),
    ] {
        let mut scheduler = cluster();
        let pod = json!({
            "metadata": {"name": "p", "namespace": "default", "uid": "p"},
            "spec": {"initContainers": inits, "containers": [regular]},
        });
        observe(&mut scheduler, "pods", &pod);
        assert!(matches!(scheduler.schedule(0, 1)[..], [Decision::Bind { .. }]), "{pod}");
        let grants = scheduler.take_claim_updates("p");
        assert_eq!(devices(&grants).len(), 2, "{pod}");
        let mappings = grants[0].extended.as_ref().unwrap().mappings.iter();
        let used: Vec<&str> = mappings
            .filter(|mapping| mapping.container_name == "i")
            .map(|mapping| mapping.request_name.as_str())
            .collect();
        let expected: Vec<String> =
            requests_of_i.iter().map(|idx| format!("container-{idx}-request-0")).collect();
        assert_eq!(used, expected, "{pod}");
    }
}

#[test]
fn claim_with_admin_access_gets_each_device_once() {
    let mut scheduler = cluster();
    let exactly = json!({"deviceClassName": "gpu", "adminAccess": true});
    let requests = json!([{"name": "a", "exactly": exactly}, {"name": "b", "exactly": exactly}]);
    claim(&mut scheduler, "admin", json!({"requests": requests}));
    let (_, grants) = schedule(&mut scheduler, "admin", "admin").unwrap();
    assert_eq!(devices(&grants), ["a large", "b small"]);
}

#[test]
fn search_that_is_given_up_is_reported() {
    let mut scheduler = cluster();
    let devices: Vec<Value> = (0..30).map(|idx| json!({"name": format!("d{idx}")})).collect();
    let slice = json!({
        "metadata": {"name": "n1"},
        "spec": {"driver": DRIVER, "nodeName": "n1", "devices": devices,
            "pool": {"name": "n1", "generation": 2, "resourceSliceCount": 1}},
    });
    observe(&mut scheduler, "resourceslices.resource.k8s.io", &slice);
    claim(&mut scheduler, "too-many", gpu_request(json!({"count": 31})));
    let failure = "0/2 nodes are available: 2 cannot allocate all claims";
    assert_eq!(schedule(&mut scheduler, "a", "too-many").unwrap_err(), failure);
    let exactly = json!({"deviceClassName": "gpu", "count": 16});
    let requests = json!([{"name": "a", "exactly": exactly}, {"name": "b", "exactly": exactly}]);
    claim(&mut scheduler, "halves", json!({"requests": requests}));
    let message = schedule(&mut scheduler, "b", "halves").unwrap_err();
    assert!(
        message.contains("1 cannot allocate all claims within 10000 search steps"),
        "{message}"
    );
}

#[test]
fn selector_that_fails_on_one_node_keeps_the_pod_off_all_nodes() {
    for broken in ["n1", "n2"] {
        let mut scheduler = cluster();
        let without_attributes = json!({
            "metadata": {"name": broken},
            "spec": {
                "driver": DRIVER, "nodeName": broken, "devices": [{"name": "plain"}],
                "pool": {"name": broken, "generation": 1, "resourceSliceCount": 1},
            },
        });
        observe(&mut scheduler, "resourceslices.resource.k8s.io", &without_attributes);
        let expression = format!("device.attributes['{DRIVER}'].socket == 0");
        let request = gpu_request(json!({"selectors": [{"cel": {"expression": expression}}]}));
        claim(&mut scheduler, "a", request);
        let message = schedule(&mut scheduler, "a", "a").unwrap_err();
        let cause = "claim default/a: selector #0: CEL runtime error: ";
        let expected = format!("running \"DynamicResources\" filter plugin: {cause}");
        assert!(message.starts_with(&expected), "{message}");

        slice(&mut scheduler, broken, 2, 1);
        assert!(matches!(scheduler.schedule(10_000, 1)[..], [Decision::Bind { .. }]));
    }
}
