//! Pulls with the machine's credentials, pulls that stall, and the removal of images.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures::FutureExt as _;
use kontiki_base::clock::{ManualClock, SharedClock};
use kontiki_base::resources;
use kontiki_runtime::fake::{Fake, Latency, exit_if_once};
use serde_json::{Value, json};

use super::credentials::program::write_script;
use super::*;
use crate::testing::{self, TempDir, TestAgent};

const IMAGE: &str = "reg.example/app:1";

/// A node whose engine has to pull each image, with a credential helper `test` that logs its calls.
struct Node {
    agent: TestAgent,
    engine: Fake,
    dir: TempDir,
}

impl Node {
    fn new(docker_config: &Value) -> Self {
        let dir = TempDir::new();
        std::fs::write(dir.join("config.json"), docker_config.to_string()).unwrap();
        let helper = r#"touch "$0.called"; echo '{"Username": "machine", "Secret": "p"}'"#;
        write_script(&dir.join("docker-credential-test"), helper);
        let clock: SharedClock = ManualClock::new(testing::EPOCH_MS);
        let latency = Latency::new(Duration::from_millis(1), 1);
        let engine = Fake::with_pace(Arc::clone(&clock), exit_if_once, latency);
        let node = testing::node_info(clock, Some(dir.clone()));
        let sources = CredentialSources {
            docker_config: Some(dir.join("config.json")),
            helper_path: Some(dir.as_os_str().to_owned()),
            providers: Vec::new(),
        };
        let agent = testing::agent(node, &engine, sources);
        Self { agent, engine, dir }
    }

    fn give_secret(&self, config: &Value) {
        let data = json!({".dockerconfigjson": BASE64_STANDARD.encode(config.to_string())});
        let secret = json!({"metadata": {"name": "pull", "namespace": "a"}, "data": data});
        let change = testing::change(resources::SECRETS, "a", "pull", "s", &secret);
        self.agent.cache.apply(false, vec![change]);
    }

    fn give_cluster_credentials(&self, config: &Value) {
        let data = json!({".dockerconfigjson": BASE64_STANDARD.encode(config.to_string())});
        let name = kontiki_settings::CREDENTIALS_SECRET;
        let resource = resources::REGISTRY_CREDENTIALS.as_str();
        let change = testing::change(resource, "", name, "", &json!({"data": data}));
        self.agent.cache.apply(false, vec![change]);
    }

    fn has_run_helper(&self) -> bool {
        self.dir.join("docker-credential-test.called").exists()
    }

    fn pulls(&self) -> Vec<String> {
        let calls = self.engine.calls().into_iter();
        calls.filter(|call| call.starts_with("pull ")).collect()
    }

    async fn ensure(&self, pod: &str, image: &str, policy: &str) -> Result<Image, ImageError> {
        let (namespace, pod) = pod.split_once('/').unwrap_or(("a", pod));
        let container = json!({"name": "c", "image": image, "imagePullPolicy": policy});
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": pod, "namespace": namespace, "uid": pod},
            "spec": {"containers": [container], "imagePullSecrets": [{"name": "pull"}]},
        }))
        .unwrap();
        let container = &pod.spec().containers[0];
        self.agent.images.ensure(&pod, container).await
    }
}

fn login(username: &str) -> Value {
    json!({"auths": {"reg.example": {"username": username, "password": "p"}}})
}

#[tokio::test]
async fn helper_runs_only_for_a_pull_that_no_pull_secret_allows() {
    let node = Node::new(&json!({"credHelpers": {"reg.example": "test"}}));
    node.give_secret(&login("team"));
    node.engine.set_owner(IMAGE, "team");
    node.ensure("p", IMAGE, "Always").await.unwrap();
    node.ensure("q", IMAGE, "IfNotPresent").await.unwrap();
    assert!(!node.has_run_helper());
    node.engine.set_owner(IMAGE, "machine");
    node.ensure("r", IMAGE, "Always").await.unwrap();
    let users = ["team", "team", "machine"];
    assert_eq!(node.pulls(), users.map(|it| format!("pull {IMAGE} as {it}")));
}

#[tokio::test(start_paused = true)]
async fn missing_pull_secret_is_only_reported_if_the_pull_fails() {
    let node = Node::new(&json!({}));
    let has_warned = || {
        let batch = node.agent.outbox.take().unwrap();
        node.agent.outbox.commit_all_for_test();
        let mut events = batch.events_json.iter().map(|json| String::from_utf8_lossy(json));
        events.any(|event| event.contains("FailedToRetrieveImagePullSecret"))
    };
    node.ensure("p", "public:1", "Always").await.unwrap();
    assert!(!has_warned());
    node.engine.set_owner(IMAGE, "team");
    node.ensure("p", IMAGE, "Always").await.unwrap_err();
    assert!(has_warned());
}

#[tokio::test]
async fn pull_secret_cannot_name_a_helper() {
    let node = Node::new(&json!({}));
    node.give_secret(&json!({"credsStore": "test", "credHelpers": {"reg.example": "test"}}));
    node.engine.set_owner(IMAGE, "machine");
    let error = node.ensure("p", IMAGE, "Always").await.unwrap_err();
    assert_eq!(error.reason, "ErrImagePull");
    assert!(!node.has_run_helper());
}

#[tokio::test]
async fn missing_helper_is_named_but_stops_no_public_image() {
    let node = Node::new(&json!({"credsStore": "desktop"}));
    node.ensure("p", "public:1", "Always").await.unwrap();
    node.engine.set_owner(IMAGE, "machine");
    let message = node.ensure("p", IMAGE, "Always").await.unwrap_err().message;
    assert!(message.contains("access denied"), "{message}");
    assert!(message.contains("docker-credential-desktop"), "{message}");
}

#[tokio::test(start_paused = true)]
async fn stalled_pull_fails_all_its_waiters_and_is_retried() {
    let node = Node::new(&login("machine"));
    node.give_secret(&login("team"));
    node.engine.set_stalling(IMAGE, true);
    let pods = ["p", "q", "r"].map(|pod| node.ensure(pod, IMAGE, "IfNotPresent"));
    for result in futures::future::join_all(pods).await {
        let error = result.unwrap_err();
        assert_eq!(error.reason, "ErrImagePull");
        assert!(error.message.contains("no progress"), "{}", error.message);
    }
    assert_eq!(node.pulls().len(), 1);
    node.engine.set_stalling(IMAGE, false);
    node.ensure("s", IMAGE, "IfNotPresent").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn slow_pull_holds_up_no_pod_whose_image_is_here_or_another_one() {
    let node = Node::new(&json!({}));
    node.ensure("first", IMAGE, "Always").await.unwrap();
    node.engine.set_pulls_hang(true);
    let mut slow = Box::pin(node.ensure("slow", IMAGE, "Always"));
    assert!((&mut slow).now_or_never().is_none());
    assert_eq!(node.pulls().len(), 2);
    node.engine.set_pulls_hang(false);
    for (image, policy) in [(IMAGE, "Always"), (IMAGE, "IfNotPresent"), ("other:1", "IfNotPresent")]
    {
        let limit = Duration::from_secs(10);
        let provided = tokio::time::timeout(limit, node.ensure("p", image, policy)).await;
        provided.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn preloaded_image_waits_for_a_stalling_registry_only_once() {
    let node = Node::new(&json!({}));
    // A pull that the agent has not recorded looks like `docker load`.
    node.engine.pull(IMAGE, None).await.unwrap();
    node.engine.set_stalling(IMAGE, true);
    for _ in 0..2 {
        node.ensure("p", IMAGE, "Always").await.unwrap();
    }
    assert_eq!(node.pulls().len(), 2);
}

#[tokio::test]
async fn credentials_of_the_cluster_come_before_those_of_the_machine() {
    let node = Node::new(&json!({"credHelpers": {"reg.example": "test"}}));
    node.engine.set_owner(IMAGE, "cluster");
    let login = json!({"username": "cluster", "password": "p"});
    node.give_cluster_credentials(&json!({"auths": {"reg.example": login}}));
    node.ensure("first", IMAGE, "IfNotPresent").await.unwrap();
    node.ensure("second", IMAGE, "Never").await.unwrap();
    assert!(!node.has_run_helper());
}

#[test]
fn invalid_reference_names_a_repository_that_is_not_lowercase() {
    for (reference, path) in [
        ("example.test/UPPER", "UPPER"),
        ("Nginx:1", "library/Nginx"),
        ("docker.io/Nginx", "library/Nginx"),
        ("team/App:1", "team/App"),
    ] {
        let expected =
            format!("invalid reference format: repository name ({path}) must be lowercase");
        assert_eq!(super::why_invalid(reference), expected);
    }
    assert_eq!(super::why_invalid("no image:TAG"), "invalid reference format");
}

#[tokio::test(start_paused = true)]
async fn namespace_with_a_slow_registry_only_uses_up_its_own_pulls() {
    let node = Node::new(&json!({}));
    node.engine.set_pulls_hang(true);
    let names: Vec<String> = (0..30).map(|number| format!("slow:{}", number / 3)).collect();
    let pulls = names.iter().map(|name| node.ensure("p", name, "IfNotPresent"));
    let mut slow = futures::future::join_all(pulls);
    let limit = Duration::from_secs(10);
    tokio::time::timeout(limit, &mut slow).await.unwrap_err();
    assert_eq!(node.pulls().len(), slots::PULLS_PER_NAMESPACE);
    node.engine.set_pulls_hang(false);
    let other = node.ensure("other/q", "slow:9", "IfNotPresent");
    tokio::time::timeout(limit, other).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn namespace_with_a_slow_registry_leaves_a_download_slot_of_the_engine() {
    for (download_slots, expected) in [(3, 2), (9, 8)] {
        let node = Node::new(&json!({}));
        node.engine.set_download_slots(download_slots);
        node.engine.set_pulls_hang(true);
        let names: Vec<String> = (0..10).map(|number| format!("slow:{number}")).collect();
        let pulls = names.iter().map(|name| node.ensure("p", name, "IfNotPresent"));
        let mut slow = futures::future::join_all(pulls);
        let limit = Duration::from_secs(10);
        tokio::time::timeout(limit, &mut slow).await.unwrap_err();
        assert_eq!(node.pulls().len(), expected);
        node.engine.set_pulls_hang(false);
        let other = node.ensure("other/q", IMAGE, "IfNotPresent");
        tokio::time::timeout(limit, other).await.unwrap().unwrap();
    }
}

#[tokio::test]
async fn replaced_images_are_collected_but_the_newest_is_only_removed_by_name() {
    let dir = TempDir::new();
    let clock: SharedClock = ManualClock::new(testing::EPOCH_MS);
    let engine = Fake::new(Arc::clone(&clock), exit_if_once);
    let node = testing::node_info(clock, Some(dir.clone()));
    let images = testing::agent(node, &engine, CredentialSources::default()).images;
    let mut ids = Vec::new();
    for _ in 0..3 {
        engine.publish("app:1");
        images.load(kontiki_runtime::images::archive_stream("app:1".into())).await.unwrap();
        ids.push(engine.image("app:1").await.unwrap().unwrap().id);
    }
    gc::ImageCollector::default().collect(&images, true).await;
    for (id, is_kept) in ids.iter().zip([false, false, true]) {
        assert_eq!(engine.image(id).await.unwrap().is_some(), is_kept, "{id}");
    }
    let pulled = engine.pull(IMAGE, None).await.unwrap();
    images.pulled.pulled(&images.node, IMAGE, &pulled, None);
    let pruned: Vec<_> = images.prune().await.unwrap().into_iter().map(|it| it.id).collect();
    assert_eq!(pruned, [pulled.id]);
    assert_eq!(images.remove("app:1").await.unwrap().unwrap().id, ids[2]);
    assert_eq!(images.remove("app:1").await, Ok(None));
    for (name, cause) in
        [(kontiki_runtime::images::PAUSE_IMAGE, "used by"), ("../a", "not the name")]
    {
        assert!(images.remove(name).await.unwrap_err().to_string().contains(cause), "{name}");
    }
}
