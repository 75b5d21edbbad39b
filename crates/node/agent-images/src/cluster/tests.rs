//! Tests of cluster images, which the cluster keeps on its own nodes instead of in a registry. They
//! cover transfers between nodes, the isolation of namespaces, pulls and removal.

use std::collections::VecDeque;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_core::resources::Threshold;
use kontiki_base::clock::ManualClock;
use kontiki_base::resources;
use kontiki_cluster_images::Offer;
use kontiki_cluster_images::node::{Export, Missing};
use kontiki_image_transfer::testing::TestImage;
use kontiki_runtime::Runtime as _;
use kontiki_runtime::fake::{Fake, exit_if_once};
use kontiki_runtime::images::architecture;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::pull::Response;
use super::*;
use crate::testing::{self, TempDir};
use crate::{CredentialSources, ImageError};

/// A replica that returns the queued responses in order, and then stops responding.
#[derive(Default)]
struct FakeReplica {
    responses: Mutex<VecDeque<BoxFuture<'static, Response>>>,
    paths: Mutex<Vec<String>>,
}

impl FakeReplica {
    fn respond(&self, code: StatusCode, message: &str) {
        let status = json!({"apiVersion": "v1", "kind": "Status", "message": message});
        let response = std::future::ready(Ok((code, status.to_string().into())));
        self.responses.lock().push_back(response.boxed());
    }
}

impl Replica for FakeReplica {
    fn post<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Response> {
        self.paths.lock().push(path.to_owned());
        self.responses.lock().pop_front().unwrap_or_else(|| std::future::pending().boxed())
    }
}

struct Node {
    images: Arc<ImageManager>,
    engine: Fake,
    replica: Arc<FakeReplica>,
    dir: Arc<TempDir>,
}

impl Node {
    fn new() -> Self {
        let engine = Fake::new(ManualClock::new(testing::EPOCH_MS), exit_if_once);
        engine.use_empty_image_store();
        Self::start("n1", engine, Arc::new(TempDir::new()))
    }

    fn start(name: &str, engine: Fake, dir: Arc<TempDir>) -> Self {
        let clock = ManualClock::new(testing::EPOCH_MS);
        let mut node = testing::node_info(clock, Some(dir.to_path_buf()));
        node.name = name.into();
        node.thresholds.disk = Threshold::Bytes(0);
        let replica = Arc::new(FakeReplica::default());
        let sources = CredentialSources::default();
        let images = testing::agent_with_replica(node, &engine, sources, replica.clone()).images;
        Self { images, engine, replica, dir }
    }

    async fn hold(&self, namespace: &str, built: &TestImage) -> ClusterImage {
        let image = name(namespace, built);
        let all = Vec::from_iter(0..built.layers.len());
        self.images.receive(&image, built.transfer(&all)).await.unwrap();
        image
    }

    async fn offer(&self, namespace: &str, built: &TestImage) -> Missing {
        let offer = Offer { description: built.description(), engine_id: None };
        self.images.offer(&name(namespace, built), &offer).await.unwrap()
    }

    async fn held(&self) -> Vec<ClusterImage> {
        self.images.held_images().await.unwrap().items.into_iter().map(|it| it.image).collect()
    }

    async fn ensure(
        &self,
        pod_name: &str,
        image: &str,
        policy: &str,
    ) -> std::result::Result<Image, ImageError> {
        let pod: Pod = serde_json::from_value(pod(pod_name, image, policy)).unwrap();
        self.images.ensure(&pod, &pod.spec().containers[0]).await
    }

    fn has_pulled(&self) -> bool {
        self.engine.calls().iter().any(|call| call.starts_with("pull "))
    }
}

fn pod(name: &str, image: &str, policy: &str) -> Value {
    let (namespace, name) = name.split_once('/').unwrap();
    json!({
        "metadata": {"name": name, "namespace": namespace, "uid": name},
        "spec": {"containers": [{"name": "c", "image": image, "imagePullPolicy": policy}]},
    })
}

fn build(files: &[&str]) -> TestImage {
    TestImage::new(architecture(), files)
}

fn name(namespace: &str, built: &TestImage) -> ClusterImage {
    ClusterImage::new(namespace, "web", &built.id()).unwrap()
}

#[tokio::test]
async fn only_the_changed_layer_moves_to_the_next_node() {
    let first = Node::new();
    let second = Node::new();
    let old = build(&["base", "v1", "assets"]);
    let new = build(&["base", "v2", "assets"]);
    first.hold("shop", &old).await;
    second.hold("shop", &old).await;
    let image = name("shop", &new);
    let layers = second.offer("shop", &new).await.layers;
    assert_eq!(layers, new.description().layers[1..2]);
    first.images.receive(&image, new.transfer(&[1])).await.unwrap();
    let transfer = first.images.export(&image, &Export { has_config: true, layers }).await;
    let held = second.images.receive(&image, transfer.unwrap()).await.unwrap();
    assert_eq!(held.description.layers, new.description().layers);
    assert_eq!(second.offer("shop", &new).await, Missing { is_held: true, layers: Vec::new() });
}

#[tokio::test]
async fn layers_of_another_namespace_are_not_reused() {
    let node = Node::new();
    let secret = build(&["secret"]);
    node.hold("bank", &secret).await;
    for forged in [secret.clone(), build(&["secret", "shell"])] {
        let missing = node.offer("shop", &forged).await;
        assert_eq!(missing, Missing { is_held: false, layers: forged.description().layers });
        let own = Vec::from_iter(1..forged.layers.len());
        let refused = node.images.receive(&name("shop", &forged), forged.transfer(&own)).await;
        assert!(refused.unwrap_err().to_string().contains("lacks the layer"));
    }
    let export = node.images.export(&name("shop", &secret), &Export::default()).await;
    assert!(matches!(export, Err(Error::NotHeld)));
    assert_eq!(node.held().await, [name("bank", &secret)]);
}

#[tokio::test]
async fn pod_of_another_namespace_cannot_run_an_image_by_any_name() {
    let node = Node::new();
    let image = node.hold("bank", &build(&["secret"])).await;
    let reference = image.to_string();
    let id = format!("sha256:{}", image.id());
    assert_eq!(node.ensure("bank/p", &reference, "Always").await.unwrap().id, id);
    for spelling in [
        reference.clone(),
        node.images.cluster.tags.tag(&image),
        reference.replace("kontiki.internal", "Kontiki.Internal:443"),
        format!("{reference}@{id}"),
    ] {
        for policy in ["Always", "IfNotPresent", "Never"] {
            let error = node.ensure("shop/p", &spelling, policy).await.unwrap_err();
            assert_eq!(error.reason, "InvalidImageName", "{spelling}");
        }
    }
    assert!(!node.has_pulled() && node.replica.paths.lock().is_empty());
    node.engine.set_absent(&id, true);
    for (policy, reason) in [("Never", "ErrImageNeverPull"), ("IfNotPresent", "ErrImagePull")] {
        assert_eq!(node.ensure("shop/p", &id, policy).await.unwrap_err().reason, reason);
    }
}

#[tokio::test]
async fn image_that_any_pod_may_use_is_adopted_and_stays_the_users() {
    let node = Node::new();
    let built = build(&["base"]);
    node.engine.load(built.archive("web:1")).await.unwrap();
    let image = name("shop", &built);
    let forged = Offer { description: build(&["secret"]).description(), engine_id: None };
    assert!(!node.images.offer(&image, &forged).await.unwrap().is_held);
    assert!(node.offer("shop", &built).await.is_held);
    node.ensure("shop/p", &image.to_string(), "Never").await.unwrap();
    node.images.cluster.tags.remove_all(&node.engine).await.unwrap();
    assert_eq!(node.engine.image("web:1").await.unwrap().unwrap().tags, ["web:1"]);
}

#[tokio::test]
async fn privately_pulled_image_is_not_adopted() {
    let node = Node::new();
    let built = build(&["private"]);
    node.engine.load(built.archive("reg.test/private:1")).await.unwrap();
    let access = json!({"reg.test/private": {"everyone": false, "secrets": []}});
    let record = json!({"used_ms": 0, "references": [], "access": access});
    let records = json!({format!("sha256:{}", built.id()): record});
    std::fs::write(node.dir.join("pulled-images.json"), records.to_string()).unwrap();
    assert!(!node.offer("shop", &built).await.is_held);
}

#[tokio::test]
async fn image_for_another_architecture_is_refused() {
    let node = Node::new();
    let built = TestImage::new("s390x", &["base"]);
    let refused = node.images.receive(&name("shop", &built), built.transfer(&[0])).await;
    assert!(matches!(refused, Err(Error::WrongPlatform { .. })));
}

#[tokio::test]
async fn nodes_that_share_an_engine_hold_an_image_independently() {
    let first = Node::new();
    let built = build(&["base"]);
    let second = Node::start("n2", first.engine.clone(), Arc::new(TempDir::new()));
    let image = first.hold("shop", &built).await;
    assert_eq!(second.held().await, []);
    crate::gc::ImageCollector::default().collect(&second.images, true).await;
    assert_eq!(first.held().await, std::slice::from_ref(&image));
    assert!(second.offer("shop", &built).await.is_held);
    first.images.release(&image).await.unwrap();
    assert_eq!((first.held().await, second.held().await), (vec![], vec![image.clone()]));
    second.images.release(&image).await.unwrap();
    assert_eq!(first.engine.images().await.unwrap(), []);
}

#[tokio::test]
async fn list_survives_a_restart_but_not_the_loss_of_the_store() {
    let node = Node::new();
    let built = build(&["base"]);
    let image = node.hold("shop", &built).await;
    let node = Node::start("n1", node.engine, node.dir);
    assert_eq!(node.held().await, [image]);
    node.engine.use_empty_image_store();
    assert_eq!(node.held().await, []);
    assert_eq!(node.offer("shop", &built).await.layers, built.description().layers);
    node.hold("shop", &built).await;
}

#[tokio::test]
async fn only_a_replica_removes_an_image_and_only_if_it_is_unused() {
    let node = Node::new();
    let built = build(&["base"]);
    let image = node.hold("shop", &built).await;
    let reference = image.to_string();
    let id = format!("sha256:{}", image.id());
    for name in [&reference, &id] {
        let error = node.images.remove(name).await.unwrap_err();
        assert!(error.to_string().contains("kept by the cluster"), "{error}");
    }
    let candidates = vec![(id.clone(), [id].into())];
    assert_eq!(crate::gc::remove_unused(&node.images, candidates).await.unwrap(), []);
    let listed = node.images.list().await.unwrap().remove(0);
    assert_eq!(listed.tags, [reference.as_str()]);
    assert_eq!(listed.used_by.unwrap(), "the cluster");

    let export = node.images.export(&image, &Export::default()).await.unwrap();
    assert!(matches!(node.images.release(&image).await, Err(Error::InUse(_))));
    drop(export);
    let user = pod("shop/p", &reference, "Never");
    node.images.cache.apply(true, vec![testing::change(resources::PODS, "shop", "p", "p", &user)]);
    assert!(matches!(node.images.release(&image).await, Err(Error::InUse(_))));
    node.images.cache.apply(true, Vec::new());
    node.images.release(&image).await.unwrap();
    assert_eq!(node.held().await, []);
}

#[tokio::test]
async fn collection_removes_an_image_whose_transfer_has_ended_without_a_record() {
    let node = Node::new();
    let kept = node.hold("shop", &build(&["kept"])).await;
    let interrupted = node.hold("shop", &build(&["interrupted"])).await;
    let state = &node.images.cluster;
    state.records.set(&interrupted, None).await.unwrap();
    let survives = async || {
        crate::gc::ImageCollector::default().collect(&node.images, true).await;
        node.engine.image(&state.tags.tag(&interrupted)).await.unwrap().is_some()
    };
    let transfer = state.changes.acquire(interrupted.clone()).await;
    assert!(survives().await);
    drop(transfer);
    assert!(!survives().await);
    assert_eq!(node.held().await, [kept]);
}

#[tokio::test(start_paused = true)]
async fn missing_image_is_requested_once_and_from_no_registry() {
    let node = Node::new();
    let built = build(&["base"]);
    let image = name("shop", &built);
    let images = node.images.clone();
    let pushed = image.clone();
    let reference = image.to_string();
    node.replica.respond(StatusCode::TOO_MANY_REQUESTS, "busy");
    let push = async move {
        images.receive(&pushed, built.transfer(&[0])).await.unwrap();
        Ok((StatusCode::OK, "{}".into()))
    };
    node.replica.responses.lock().push_back(push.boxed());
    let (first, second) = tokio::join!(
        node.ensure("shop/p", &reference, "Always"),
        node.ensure("shop/q", &reference, "Always")
    );
    assert_eq!(first.unwrap(), second.unwrap());
    let path = format!("/images/shop/web/{}/pull", image.id());
    assert_eq!(*node.replica.paths.lock(), [path.as_str(); 2]);
    assert!(!node.has_pulled());
}

#[tokio::test(start_paused = true)]
async fn failed_pull_names_its_cause_and_backs_off() {
    let node = Node::new();
    let reference = name("shop", &build(&["base"])).to_string();
    node.replica.respond(StatusCode::NOT_FOUND, "no node or backup has it");
    node.replica.respond(StatusCode::FORBIDDEN, "User \"n\" cannot post path \"/images\"");
    for (pod, cause) in [("shop/p", "no node"), ("shop/q", "too old"), ("shop/r", "no progress")] {
        let error = node.ensure(pod, &reference, "IfNotPresent").await.unwrap_err();
        assert!(error.message.contains(cause), "{error:?}");
        let error = node.ensure(pod, &reference, "IfNotPresent").await.unwrap_err();
        assert_eq!(error.reason, "ImagePullBackOff");
    }
    assert_eq!(node.replica.paths.lock().len(), 3);
    assert!(!node.has_pulled());
}

#[tokio::test(start_paused = true)]
async fn slow_transfer_is_not_taken_for_a_stalled_pull() {
    let node = Node::new();
    let built = build(&["a", "b", "c"]);
    let image = name("shop", &built);
    let images = node.images.clone();
    let pushed = image.clone();
    let push = async move {
        let pause = stream::repeat(()).then(|()| tokio::time::sleep(Duration::from_secs(400)));
        let transfer = built.transfer(&[0, 1, 2]).zip(pause).map(|(chunk, ())| chunk);
        images.receive(&pushed, transfer.boxed()).await.unwrap();
        Ok((StatusCode::OK, "{}".into()))
    };
    node.replica.responses.lock().push_back(push.boxed());
    node.ensure("shop/p", &image.to_string(), "IfNotPresent").await.unwrap();
}
