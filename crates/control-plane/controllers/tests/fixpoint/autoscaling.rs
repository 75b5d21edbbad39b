//! HorizontalPodAutoscalers over several sync periods.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use serde_json::{Value, json};

use crate::with_node;
use crate::world::{World, deployment};

const HPAS: &str = "horizontalpodautoscalers.autoscaling";
const PERIOD_MS: u64 = 15_000;

fn autoscaler(metrics: Value, extra: Value) -> Value {
    let mut spec = json!({
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "minReplicas": 1, "maxReplicas": 10, "metrics": metrics,
    });
    let extra = extra.as_object().unwrap().clone();
    spec.as_object_mut().unwrap().extend(extra);
    json!({"metadata": {"name": "web", "namespace": "default"}, "spec": spec})
}

/// The data of the fake metrics API.
#[derive(Default)]
struct Load {
    /// The CPU usage of each pod, in millicores.
    used: Cell<u64>,
    /// The names of the pods that have metrics.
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

/// Two replicas that each request 500m CPU and use half of that.
fn loaded(hpa: Value) -> (World, Rc<Load>) {
    let mut world = with_node();
    let mut web = deployment("web", 2, "v1");
    web["spec"]["template"]["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "500m"}});
    world.create_and_settle("deployments.apps", web);
    let load = Rc::new(Load::default());
    load.set(250, &world);
    let shared = load.clone();
    let now_ms = world.now_ms;
    world.api = Some(Box::new(move |api_request| {
        let value = format!("{}m", shared.used.get());
        let at = kontiki_apimachinery::time::rfc3339(now_ms + 3_600_000);
        let item = |name: &Value| {
            json!({"metadata": {"name": name}, "timestamp": at, "window": "10s",
                "containers": [{"name": "c", "usage": {"cpu": value, "memory": "1500Ki"}}]})
        };
        match api_request.path.split('/').nth(2) {
            Some("metrics.k8s.io") => {
                assert_eq!(api_request.query, [("labelSelector", "app=web".to_owned())]);
                Ok(json!({"items": shared.pods.borrow().iter().map(item).collect::<Vec<_>>()}))
            }
            Some("external.metrics.k8s.io") => Ok(json!({"items": [{"value": value}]})),
            _ => Err("the server could not find the requested resource".to_owned()),
        }
    }));
    world.create_and_settle(HPAS, hpa);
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
fn hpa_scales_up_at_once_and_down_after_the_window() {
    let (mut world, load) = loaded(autoscaler(cpu(50), json!({})));
    assert_eq!(replicas(&world), 2);
    let status = world.get(HPAS, "default", "web").unwrap()["status"].clone();
    let current = json!({"averageUtilization": 50, "averageValue": "250m"});
    assert_eq!(status["currentMetrics"][0]["resource"]["current"], current);
    assert_eq!(condition(&world, "ScalingActive").1, "ValidMetricFound");

    load.set(500, &world);
    world.advance(PERIOD_MS);
    assert_eq!(replicas(&world), 4);
    assert_eq!(condition(&world, "AbleToScale").1, "SucceededRescale");

    load.set(50, &world);
    world.advance(PERIOD_MS);
    assert_eq!(replicas(&world), 4);
    assert_eq!(condition(&world, "AbleToScale").1, "ScaleDownStabilized");
    world.advance(301_000);
    assert!(replicas(&world) < 4);
}

#[test]
fn failed_metric_blocks_scale_down_but_not_scale_up() {
    let metrics = json!([
        cpu(50)[0],
        {"type": "Pods", "pods": {"metric": {"name": "rps"},
            "target": {"type": "AverageValue", "averageValue": "10"}}},
    ]);
    let rules = json!({"behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}}});
    let (mut world, load) = loaded(autoscaler(metrics, rules));
    load.set(50, &world);
    world.advance(PERIOD_MS);
    assert_eq!(replicas(&world), 2);
    let failed = ("False".to_owned(), "FailedGetPodsMetric".to_owned());
    assert_eq!(condition(&world, "ScalingActive"), failed);
    load.set(500, &world);
    world.advance(PERIOD_MS);
    assert_eq!(replicas(&world), 4);
}

#[test]
fn hpa_uses_external_metrics_and_enforces_bounds() {
    let queue = json!([{"type": "External", "external": {"metric": {"name": "queue"},
        "target": {"type": "AverageValue", "averageValue": "100m"}}}]);
    let (mut world, _) = loaded(autoscaler(queue, json!({})));
    assert_eq!(replicas(&world), 3, "250m at 100m per replica");
    world.edit_and_settle(HPAS, "default", "web", |hpa| {
        hpa["spec"]["minReplicas"] = json!(6);
    });
    assert_eq!(replicas(&world), 6, "a new spec applies right after scaling");
    world.scale("deployments.apps", "web", 0);
    world.advance(PERIOD_MS);
    assert_eq!(replicas(&world), 0);
    assert_eq!(condition(&world, "ScalingActive").1, "ScalingDisabled");
}

#[test]
fn hpa_reports_a_missing_target() {
    let (mut world, _) = loaded(autoscaler(cpu(50), json!({})));
    world.edit_and_settle(HPAS, "default", "web", |hpa| {
        hpa["spec"]["scaleTargetRef"]["name"] = json!("nobody");
    });
    let failed = ("False".to_owned(), "FailedGetScale".to_owned());
    assert_eq!(condition(&world, "AbleToScale"), failed);
}

#[test]
fn hpa_reports_memory_with_binary_suffixes() {
    let memory = json!([{"type": "Resource", "resource": {"name": "memory",
        "target": {"type": "AverageValue", "averageValue": "1500Ki"}}}]);
    let (world, _) = loaded(autoscaler(memory, json!({})));
    let status = world.get(HPAS, "default", "web").unwrap()["status"].take();
    assert_eq!(status["currentMetrics"][0]["resource"]["current"]["averageValue"], "1500Ki");
}
