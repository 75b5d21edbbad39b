//! Autoscalers over rounds of metrics.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use serde_json::{Value, json};

use crate::with_node;
use crate::world::{World, deployment};

const HPAS: &str = "horizontalpodautoscalers.autoscaling";
const PERIOD_MS: u64 = 15_000;

fn autoscaler(metrics: Value, more: Value) -> Value {
    let mut spec = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "minReplicas": 1, "maxReplicas": 10, "metrics": metrics,
    });
    let more = more.as_object().unwrap().clone();
    spec.as_object_mut().unwrap().extend(more);
    json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec})
}

/// What the metrics API tells.
#[derive(Default)]
struct Load {
    /// Of each pod, in millicores.
    used: Cell<u64>,
    /// The pods that it knows.
    pods: RefCell<Vec<Value>>,
}

impl Load {
    fn set(&self, used: u64, world: &World) {
        self.used.set(used);
        let pods = world.list("pods", "default");
        let names = pods.iter().map(|pod| pod["metadata"]["name"].clone());
        *self.pods.borrow_mut() = names.collect();
    }
}

/// Two replicas that request half a core each and use half of that.
fn loaded(hpa: Value) -> (World, Rc<Load>) {
    let mut world = with_node();
    let mut web = deployment("web", 2, "v1");
    web["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "500m"}});
    world.create("deployments.apps", web);
    world.settle();
    let load = Rc::new(Load::default());
    load.set(250, &world);
    let (told, now_ms) = (load.clone(), world.now_ms);
    world.api = Some(Box::new(move |question| {
        let value = format!("{}m", told.used.get());
        let at = kontiki_apimachinery::time::rfc3339(now_ms + 3_600_000);
        let item = |name: &Value| {
            json!({"metadata": {"name": name}, "timestamp": at, "window": "10s",
                "containers": [{"name": "c", "usage": {"cpu": value}}]})
        };
        match question.path.split('/').nth(2) {
            Some("metrics.k8s.io") => {
                assert_eq!(question.query, [("labelSelector", "app=web".to_owned())]);
                Ok(json!({"items": told.pods.borrow().iter().map(item).collect::<Vec<_>>()}))
            }
            Some("external.metrics.k8s.io") => Ok(json!({"items": [{"value": value}]})),
            _ => Err("the server could not find the requested resource".to_owned()),
        }
    }));
    world.create(HPAS, hpa);
    world.settle();
    (world, load)
}

fn replicas(world: &World) -> i64 {
    let web = world.get("deployments.apps", "default", "web").unwrap();
    web["spec"]["replicas"].as_i64().unwrap()
}

fn condition(world: &World, type_: &str) -> (String, String) {
    let hpa = world.get(HPAS, "default", "web").unwrap();
    let conditions = hpa["status"]["conditions"].as_array().unwrap();
    let found = conditions.iter().find(|it| it["type"] == type_).unwrap();
    let text = |field: &str| found[field].as_str().unwrap().to_owned();
    (text("status"), text("reason"))
}

fn cpu(percent: i32) -> Value {
    json!([{"type": "Resource", "resource": {"name": "cpu",
        "target": {"type": "Utilization", "averageUtilization": percent}}}])
}

#[test]
fn replicas_follow_the_load_up_at_once_and_down_after_the_window() {
    let (mut world, load) = loaded(autoscaler(cpu(50), json!({})));
    assert_eq!(replicas(&world), 2);
    let status = world.get(HPAS, "default", "web").unwrap()["status"].clone();
    let current = json!({"averageUtilization": 50, "averageValue": "250m"});
    assert_eq!(status["currentMetrics"][0]["resource"]["current"], current);
    assert_eq!(condition(&world, "ScalingActive").1, "ValidMetricFound");

    load.set(500, &world);
    world.now_ms += PERIOD_MS;
    world.settle();
    assert_eq!(replicas(&world), 4);
    assert_eq!(condition(&world, "AbleToScale").1, "SucceededRescale");

    load.set(50, &world);
    world.now_ms += PERIOD_MS;
    world.settle();
    assert_eq!(replicas(&world), 4);
    assert_eq!(condition(&world, "AbleToScale").1, "ScaleDownStabilized");
    world.now_ms += 301_000;
    world.settle();
    assert!(replicas(&world) < 4);
}

#[test]
fn a_metric_that_fails_stops_shrinking_but_not_growth() {
    let metrics = json!([
        cpu(50)[0],
        {"type": "Pods", "pods": {"metric": {"name": "rps"},
            "target": {"type": "AverageValue", "averageValue": "10"}}},
    ]);
    let rules = json!({"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}});
    let (mut world, load) = loaded(autoscaler(metrics, rules));
    load.set(50, &world);
    world.now_ms += PERIOD_MS;
    world.settle();
    assert_eq!(replicas(&world), 2);
    let failed = ("False".to_owned(), "FailedGetPodsMetric".to_owned());
    assert_eq!(condition(&world, "ScalingActive"), failed);
    load.set(500, &world);
    world.now_ms += PERIOD_MS;
    world.settle();
    assert_eq!(replicas(&world), 4);
}

#[test]
fn external_metrics_are_shared_by_the_replicas_and_bounds_need_none() {
    let queue = json!([{"type": "External", "external": {"metric": {"name": "queue"},
        "target": {"type": "AverageValue", "averageValue": "100m"}}}]);
    let (mut world, _) = loaded(autoscaler(queue, json!({})));
    assert_eq!(replicas(&world), 3, "250 by 100 each");
    world.edit(HPAS, "default", "web", |hpa| {
        hpa["spec"]["minReplicas"] = json!(6);
    });
    world.now_ms += PERIOD_MS;
    world.settle();
    assert_eq!(replicas(&world), 6);
    world.edit("deployments.apps", "default", "web", |web| {
        web["spec"]["replicas"] = json!(0);
    });
    world.now_ms += PERIOD_MS;
    world.settle();
    assert_eq!(replicas(&world), 0);
    assert_eq!(condition(&world, "ScalingActive").1, "ScalingDisabled");
}

#[test]
fn a_target_that_is_not_there_is_told() {
    let (mut world, _) = loaded(autoscaler(cpu(50), json!({})));
    world.edit(HPAS, "default", "web", |hpa| {
        hpa["spec"]["scaleTargetRef"]["name"] = json!("nobody");
    });
    world.settle();
    let failed = ("False".to_owned(), "FailedGetScale".to_owned());
    assert_eq!(condition(&world, "AbleToScale"), failed);
}
