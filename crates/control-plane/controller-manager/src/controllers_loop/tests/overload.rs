//! Tests of the controllers when they cannot keep up with their work.

use std::convert::Infallible;

use kontiki_base::resources::ENDPOINT_SLICES;
use kontiki_base::status::Status;
use kontiki_registry::{Admission, Attributes, LazyObject};
use kontiki_scheme::kind::Subresource;
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::Notify;

use super::*;

const RUNNING: [&str; 3] =
    ["deployment-controller", "replicaset-controller", "endpoint-slice-controller"];

impl LocalStore {
    async fn create_deployment(&self, namespace: &str, name: &str) {
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels},
            "spec": {"containers": [{"name": "c", "image": "old"}]}});
        let deployment = json!({"metadata": {"name": name, "namespace": namespace},
            "spec": {"selector": {"matchLabels": labels}, "template": template}});
        self.create("deployments.apps", deployment).await;
    }

    fn objects(&self, resource: &ResourceId, namespace: &str) -> Vec<Arc<Object>> {
        self.store.snapshot().list(resource, Some(namespace), None).collect()
    }

    /// Edits all objects of a resource in the namespace `blue`, and lets the controllers react.
    async fn edit(
        &self,
        resource: &ResourceId,
        subresource: Option<Subresource>,
        edit: impl Fn(&mut Value),
    ) {
        for object in self.objects(resource, "blue") {
            let mut plan = Plan::default();
            plan.edit_subresource(&object, subresource, &edit);
            for write in plan.writes {
                let proposal = Proposal::batch(self.operations(write));
                let results = self.propose(proposal, Lane::User).await.unwrap();
                assert!(results.iter().all(OpResult::is_done));
            }
        }
        settle().await;
    }

    async fn set_readiness(&self, status: &str) {
        self.edit(PODS, Some(Subresource::Status), |pod| {
            let is_old = pod["spec"]["containers"][0]["image"] == "old";
            let ip = if is_old { "10.0.0.1" } else { "10.0.0.2" };
            pod["status"]["phase"] = "Running".into();
            pod["status"]["podIP"] = ip.into();
            pod["status"]["podIPs"] = json!([{"ip": ip}]);
            pod["status"]["conditions"] = json!([{"type": "Ready", "status": status}]);
        })
        .await;
    }

    fn ready_addresses(&self) -> Vec<Value> {
        let slices = self.objects(ENDPOINT_SLICES, "blue");
        let endpoints = slices.iter().filter_map(|it| it.value()["endpoints"].as_array().cloned());
        let ready = endpoints.flatten().filter(|it| it["conditions"]["ready"] == true);
        ready.map(|it| it["addresses"][0].clone()).collect()
    }

    /// Congests the controllers: stalls all writes of pods, and then creates Deployments in the
    /// namespace `red`.
    async fn congest(&self) {
        self.stalled.send_replace(Some(PODS));
        for idx in 0..8 {
            self.create_deployment("red", &format!("stuck-{idx}")).await;
            settle().await;
        }
    }
}

/// Runs a scenario that begins with one ready pod behind the Service `blue/web`.
async fn with_application(scenario: impl AsyncFnOnce(&LocalStore, &Options)) {
    let backend = LocalStore::default();
    let options = Options { only: Some(&RUNNING), ..options() };
    for name in ["red", "blue"] {
        backend.create("namespaces", json!({"metadata": {"name": name}})).await;
    }
    let service = json!({"metadata": {"name": "web", "namespace": "blue"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    backend.create("services", service).await;
    backend.create_deployment("blue", "web").await;
    let scenario = async {
        settle().await;
        backend.set_readiness("True").await;
        assert_eq!(backend.ready_addresses(), ["10.0.0.1"]);
        scenario(&backend, &options).await;
    };
    tokio::select! {
        ended = run(fenced(backend.clone()), options.clone(), Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = scenario => {}
    }
}

#[tokio::test(start_paused = true)]
async fn endpoints_do_not_wait_for_rollouts() {
    with_application(async |backend, _| {
        backend.congest().await;
        backend.set_readiness("False").await;
        assert!(backend.ready_addresses().is_empty());
        backend.set_readiness("True").await;
        assert_eq!(backend.ready_addresses(), ["10.0.0.1"]);
    })
    .await;
}

/// Admission that blocks its thread when a controller creates a pod, as a long reconcile would.
struct BlockThread {
    is_blocked: Notify,
    /// The thread continues when the sender is dropped.
    release: Mutex<std::sync::mpsc::Receiver<Infallible>>,
}

impl Admission for BlockThread {
    fn handles(&self, write: &Attributes<'_>) -> bool {
        if write.kind.resource() == PODS {
            self.is_blocked.notify_one();
            let Err(_) = self.release.lock().recv();
        }
        false
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        unreachable!("no write is handled")
    }

    fn validate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: Option<&'a mut LazyObject>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        unreachable!("no write is handled")
    }
}

#[tokio::test]
async fn endpoints_do_not_wait_for_the_thread_of_the_other_controllers() {
    let backend = LocalStore::default();
    let (release, released) = std::sync::mpsc::channel();
    let admission =
        Arc::new(BlockThread { is_blocked: Notify::new(), release: Mutex::new(released) });
    let options = Options {
        admission: admission.clone(),
        routing_runtime: Some(Handle::current()),
        only: Some(&RUNNING),
        ..options()
    };
    backend.create("namespaces", json!({"metadata": {"name": "blue"}})).await;
    backend.create_deployment("blue", "web").await;
    let general = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    general.spawn(run(fenced(backend.clone()), options, Duration::ZERO));
    admission.is_blocked.notified().await;

    let changes = Feed::start(&backend.store, std::slice::from_ref(ENDPOINT_SLICES));
    let service = json!({"metadata": {"name": "web", "namespace": "blue"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
    backend.create("services", service).await;
    changes.changed().await;
    assert_eq!(backend.objects(ENDPOINT_SLICES, "blue").len(), 1);
    assert!(backend.objects(PODS, "blue").is_empty());
    drop(release);
    general.shutdown_background();
}

#[tokio::test(start_paused = true)]
async fn old_pod_stays_until_its_successor_is_an_endpoint() {
    with_application(async |backend, _| {
        let update = |it: &mut Value| {
            it["spec"]["template"]["spec"]["containers"][0]["image"] = "new".into()
        };
        backend.edit(DEPLOYMENTS, None, update).await;
        backend.stalled.send_replace(Some(ENDPOINT_SLICES));
        backend.set_readiness("True").await;
        assert_eq!(backend.objects(PODS, "blue").len(), 2);
        backend.stalled.send_replace(None);
        settle().await;
        assert_eq!(backend.objects(PODS, "blue").len(), 1);
        assert_eq!(backend.ready_addresses(), ["10.0.0.2"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn events_give_way_until_the_backlog_is_gone() {
    with_application(async |backend, options| {
        backend.congest().await;
        assert!(!options.event_throttle.is_active(), "a short burst loses no Events");
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(options.event_throttle.is_active());
        backend.stalled.send_replace(None);
        settle().await;
        assert!(!options.event_throttle.is_active());
        assert_eq!(backend.objects(PODS, "red").len(), 8);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backlog_of_routing_alone_throttles_events() {
    with_application(async |backend, options| {
        backend.stalled.send_replace(Some(ENDPOINT_SLICES));
        for idx in 0..=pipeline::MAX_IN_FLIGHT {
            let service = json!({"metadata": {"name": format!("web-{idx}"), "namespace": "blue"},
                "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
            backend.create("services", service).await;
            settle().await;
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!(options.event_throttle.is_active());
        backend.stalled.send_replace(None);
        settle().await;
        assert!(!options.event_throttle.is_active());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn waiting_rollouts_of_one_namespace_hold_up_none_of_another() {
    const N_ROLLOUTS: usize = 100;
    with_application(async |backend, _| {
        let n_begun = |namespace| backend.objects(REPLICA_SETS, namespace).len();
        for idx in 0..N_ROLLOUTS {
            backend.create_deployment("red", &format!("web-{idx}")).await;
        }
        let changes = Feed::start(&backend.store, std::slice::from_ref(REPLICA_SETS));
        backend.create_deployment("blue", "late").await;
        while n_begun("blue") < 2 {
            changes.changed().await;
        }
        assert!(n_begun("red") < N_ROLLOUTS / 2, "{}", n_begun("red"));
        settle().await;
        assert_eq!(n_begun("red"), N_ROLLOUTS);
    })
    .await;
}
