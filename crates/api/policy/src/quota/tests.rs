//! Usage, charging and scopes of quotas.

use kontiki_base::resources::{PODS, ResourceId, SERVICES};
use serde_json::json;

use super::*;

const NOW_MS: u64 = 1_767_225_600_000;

fn quota(spec: Value, hard: Value, used: Value) -> ResourceQuota {
    let quota =
        json!({"metadata": {"name": "q"}, "spec": spec, "status": {"hard": hard, "used": used}});
    serde_json::from_value(quota).unwrap()
}

fn formatted(amounts: &Amounts) -> String {
    let formatted = amounts.iter().map(|(name, amount)| format!("{name}={amount}"));
    formatted.collect::<Vec<_>>().join(" ")
}

fn create(quotas: &[ResourceQuota], resource: &str, object: &Value) -> Result<Vec<Charge>, String> {
    update(quotas, resource, object, None)
}

fn update(
    quotas: &[ResourceQuota],
    resource: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<Vec<Charge>, String> {
    let new = OwnedSubject::decode(&ResourceId::new(resource), new);
    let old = old.map(|old| OwnedSubject::decode(&ResourceId::new(resource), old));
    let change = Change { new: new.subject(), old: old.as_ref().map(OwnedSubject::subject) };
    let quotas: Vec<&ResourceQuota> = quotas.iter().collect();
    charge(&quotas, &change, NOW_MS)
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({"spec": {"containers": [{"name": "a", "resources": {"requests": requests, "limits": limits}}]}})
}

#[test]
#[rustfmt::skip]
fn usage_matches_upstream() {
    for (resource, object, expected) in [
        ("pods",
         pod(
             json!({"cpu": "1", "example.com/gpu": "2", "hugepages-2Mi": "4Mi"}),
             json!({"cpu": "2", "memory": "1Gi"}),
         ),
         "count/pods=1 cpu=1 hugepages-2Mi=4Mi limits.cpu=2 limits.memory=1Gi pods=1 requests.cpu=1 \
          requests.example.com/gpu=2 requests.hugepages-2Mi=4Mi"),
        ("pods", json!({"spec": {"containers": []}, "status": {"phase": "Succeeded"}}), "count/pods=1"),
        ("pods",
         json!({"metadata": {"deletionTimestamp": "2025-12-31T23:59:00Z", "deletionGracePeriodSeconds": 30},
             "spec": {"containers": []}}),
         "count/pods=1"),
        ("services", json!({"spec": {"type": "ClusterIP", "ports": [{"port": 1}]}}),
         "count/services=1 services=1 services.loadbalancers=0 services.nodeports=0"),
        ("services", json!({"spec": {"type": "LoadBalancer", "ports": [{"port": 1}, {"port": 2}]}}),
         "count/services=1 services=1 services.loadbalancers=1 services.nodeports=2"),
        ("services",
         json!({"spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false,
             "ports": [{"port": 1, "nodePort": 30000}, {"port": 2}]}}),
         "count/services=1 services=1 services.loadbalancers=1 services.nodeports=1"),
        ("persistentvolumeclaims", json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1500m"}}}}),
         "count/persistentvolumeclaims=1 gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
          gold.storageclass.storage.k8s.io/requests.storage=2 persistentvolumeclaims=1 requests.storage=2"),
        ("secrets", json!({}), "count/secrets=1 secrets=1"),
        ("jobs.batch", json!({}), "count/jobs.batch=1"),
    ] {
        let usage = OwnedSubject::decode(&ResourceId::new(resource), &object).subject().usage(NOW_MS);
        assert_eq!(formatted(&usage), expected, "{object}");
    }
}

#[test]
fn quota_errors_match_upstream() {
    let quota = quota(
        json!({}),
        json!({"pods": "2", "requests.cpu": "1"}),
        json!({"pods": "1", "requests.cpu": "800m"}),
    );
    let quotas = [quota];
    let charges = create(&quotas, "pods", &pod(json!({"cpu": "200m"}), json!({}))).unwrap();
    assert_eq!(formatted(&charges[0].used), "pods=2 requests.cpu=1");
    assert_eq!(
        create(&quotas, "pods", &pod(json!({"cpu": "300m"}), json!({}))).unwrap_err(),
        "exceeded quota: q, requested: requests.cpu=300m, used: requests.cpu=800m, limited: requests.cpu=1"
    );
    assert_eq!(
        create(&quotas, "pods", &pod(json!({}), json!({}))).unwrap_err(),
        "failed quota: q: must specify requests.cpu for: a"
    );
    assert_eq!(create(&quotas, "secrets", &json!({})), Ok(Vec::new()));
}

#[test]
fn all_exceeded_resources_are_reported() {
    let quotas = [quota(
        json!({}),
        json!({"services": "1", "services.nodeports": "1", "services.loadbalancers": "5"}),
        json!({"services": "1", "services.nodeports": "0", "services.loadbalancers": "0"}),
    )];
    let service = json!({"spec": {"type": "NodePort", "ports": [{"port": 1}, {"port": 2}]}});
    assert_eq!(
        create(&quotas, "services", &service).unwrap_err(),
        "exceeded quota: q, requested: services=1,services.nodeports=2, used: services=1,services.nodeports=0, limited: \
         services=1,services.nodeports=1"
    );
}

#[test]
fn quota_with_unknown_usage_denies() {
    let uncounted = [quota(json!({}), json!({"pods": "2", "count/pods": "1"}), json!({}))];
    assert_eq!(
        create(&uncounted, "pods", &pod(json!({}), json!({}))).unwrap_err(),
        "status unknown for quota: q, resources: count/pods,pods"
    );
    // A quota has no effect until the controller has set its status.
    let unseen: ResourceQuota =
        serde_json::from_value(json!({"spec": {"hard": {"pods": "0"}}})).unwrap();
    assert_eq!(create(&[unseen], "pods", &pod(json!({}), json!({}))), Ok(Vec::new()));
}

#[test]
fn undecodable_object_is_denied_unless_it_is_already_stored() {
    let quotas =
        [quota(json!({"scopes": ["BestEffort"]}), json!({"pods": "1"}), json!({"pods": "1"}))];
    let broken = json!({"spec": {"containers": "a"}});
    let error = create(&quotas, "pods", &broken).unwrap_err();
    assert!(error.starts_with("failed quota: q: failed to decode the object: "), "{error}");
    for new in [&broken, &pod(json!({}), json!({}))] {
        assert_eq!(update(&quotas, "pods", new, Some(&broken)), Ok(Vec::new()));
    }
}

#[test]
fn updates_are_charged_the_difference() {
    let quotas = [quota(
        json!({}),
        json!({"services.loadbalancers": "1", "services": "1"}),
        json!({"services.loadbalancers": "0", "services": "1"}),
    )];
    let service = |kind: &str| json!({"spec": {"type": kind, "ports": [{"port": 1}]}});
    let charges =
        update(&quotas, "services", &service("LoadBalancer"), Some(&service("ClusterIP"))).unwrap();
    assert_eq!(formatted(&charges[0].used), "services=1 services.loadbalancers=1");
    assert_eq!(
        update(&quotas, "services", &service("ClusterIP"), Some(&service("ClusterIP"))),
        Ok(Vec::new())
    );
    // A decrease is allowed even over quota.
    let over =
        [quota(json!({}), json!({"requests.storage": "1"}), json!({"requests.storage": "9"}))];
    let claim = |storage: &str| json!({"spec": {"resources": {"requests": {"storage": storage}}}});
    let charges = update(&over, "persistentvolumeclaims", &claim("2"), Some(&claim("5"))).unwrap();
    assert_eq!(formatted(&charges[0].used), "requests.storage=6");
}

#[test]
fn scopes_select_pods() {
    let best_effort = pod(json!({}), json!({}));
    let burstable = pod(json!({"cpu": "1"}), json!({}));
    let with = |field: &str, value: Value| {
        let mut pod = best_effort.clone();
        pod["spec"][field] = value;
        pod
    };
    let deadline = with("activeDeadlineSeconds", json!(5));
    let high = with("priorityClassName", json!("high"));
    let cross_namespace = with(
        "affinity",
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "x", "namespaces": ["other"]}]}}),
    );
    let scopes = |scopes: Value| json!({"scopes": scopes});
    let select = |operator: &str, values: Value| {
        json!({"scopeSelector": {"matchExpressions": [
            {"scopeName": "PriorityClass", "operator": operator, "values": values}]}})
    };
    for (spec, pod, expected) in [
        (json!({}), &best_effort, true),
        (scopes(json!(["BestEffort"])), &best_effort, true),
        (scopes(json!(["BestEffort"])), &burstable, false),
        (scopes(json!(["NotBestEffort"])), &burstable, true),
        (scopes(json!(["Terminating"])), &deadline, true),
        (scopes(json!(["NotTerminating"])), &deadline, false),
        (scopes(json!(["BestEffort", "Terminating"])), &deadline, true),
        (scopes(json!(["PriorityClass"])), &high, true),
        (scopes(json!(["PriorityClass"])), &best_effort, false),
        (select("In", json!(["low", "high"])), &high, true),
        (select("In", json!(["low"])), &high, false),
        (select("NotIn", json!(["low"])), &high, true),
        (select("NotIn", json!(["low"])), &best_effort, true),
        (select("DoesNotExist", json!([])), &best_effort, true),
        (scopes(json!(["CrossNamespacePodAffinity"])), &cross_namespace, true),
        (scopes(json!(["CrossNamespacePodAffinity"])), &high, false),
    ] {
        let quota = quota(spec.clone(), json!({}), json!({}));
        let pod = OwnedSubject::decode(PODS, pod);
        assert_eq!(pod.subject().is_in_scope(&quota), expected, "{spec}");
    }
    let scoped = quota(scopes(json!(["BestEffort"])), json!({}), json!({}));
    assert!(!OwnedSubject::decode(SERVICES, &json!({})).subject().is_in_scope(&scoped));
}

#[test]
fn quota_names_map_to_counted_resources() {
    let names = [
        "requests.cpu",
        "gold.storageclass.storage.k8s.io/requests.storage",
        "services.nodeports",
        "count/jobs.batch",
        "configmaps",
        "requests.example.com/gpu",
    ];
    let counted = counted_resources(names.into_iter());
    let counted: Vec<&str> = counted.iter().map(|id| id.as_str()).collect();
    assert_eq!(counted, ["configmaps", "jobs.batch", "persistentvolumeclaims", "pods", "services"]);
}

#[test]
fn resource_claim_is_charged_for_the_most_devices_that_it_can_get() {
    const CLAIMS: &str = "resourceclaims.resource.k8s.io";
    const GOLD: &str = "gold.deviceclass.resource.k8s.io/devices";
    assert_eq!(counted_resources([GOLD].into_iter()), [ResourceId::new(CLAIMS)].into());
    let quotas = [quota(json!({}), json!({GOLD: "8"}), json!({GOLD: "1"}))];
    let claim = |requests: Value| json!({"spec": {"devices": {"requests": requests}}});
    let alternatives = json!([
        {"name": "many", "deviceClassName": "gold", "count": 4},
        {"name": "few", "deviceClassName": "gold", "count": 1},
        {"name": "other", "deviceClassName": "silver", "count": 9},
    ]);
    let fitting = claim(json!([
        {"name": "a", "exactly": {"deviceClassName": "gold", "count": 2}},
        {"name": "b", "firstAvailable": alternatives},
    ]));
    let charges = create(&quotas, CLAIMS, &fitting).unwrap();
    assert_eq!(formatted(&charges[0].used), format!("{GOLD}=7"));
    let all = json!({"deviceClassName": "gold", "allocationMode": "All"});
    let error =
        create(&quotas, CLAIMS, &claim(json!([{"name": "a", "exactly": all}]))).unwrap_err();
    assert!(error.contains(&format!("requested: {GOLD}=32")), "{error}");
}

#[test]
fn claim_that_is_being_modified_is_in_the_scope_of_each_of_its_classes() {
    let claim = json!({
        "spec": {"volumeAttributesClassName": "desired"},
        "status": {
            "currentVolumeAttributesClassName": "current",
            "modifyVolumeStatus": {"status": "InProgress", "targetVolumeAttributesClassName": "target"},
        },
    });
    let claim = OwnedSubject::decode(PERSISTENT_VOLUME_CLAIMS, &claim);
    for (class, expected) in [("desired", true), ("current", true), ("target", true), ("x", false)]
    {
        let scope =
            json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": [class]});
        let spec = json!({"scopeSelector": {"matchExpressions": [scope]}});
        let quota = quota(spec, json!({}), json!({}));
        assert_eq!(claim.subject().is_in_scope(&quota), expected, "{class}");
    }
}
