//! Tests which pods may use the images that are on the node, and which images are removed.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use k8s_openapi::api::core::v1::Container as Spec;
use kontiki_agent_images::ImageError;
use kontiki_agent_images::gc::ImageCollector;
use kontiki_base::resources;

use super::*;

const PRIVATE: &str = "reg.example/team/app:1";
/// An image on Docker Hub, whose id is a valid reference too.
const PRIVATE_AT_HUB: &str = "private";

struct ImageRig {
    rig: Rig,
    dir: TempDir,
}

impl ImageRig {
    async fn new() -> Self {
        let dir = TempDir::new();
        let rig = Rig::over(one_container(json!({})), Some(dir.clone())).await;
        Self { rig, dir }
    }

    fn give_secret(&self, namespace: &str, uid: &str, username: &str) {
        let entry = json!({"username": username, "password": "p"});
        let auth = json!({"auths": {"reg.example": entry, "docker.io": entry}});
        let data = BASE64_STANDARD.encode(auth.to_string());
        let metadata = json!({"name": "pull", "namespace": namespace, "uid": uid});
        let secret = json!({"metadata": metadata, "data": {".dockerconfigjson": data}});
        let change = testing::change(resources::SECRETS, namespace, "pull", uid, &secret);
        self.rig.agent.cache.apply(false, vec![change]);
    }

    /// Provides an image for a pod in a namespace that refers to the pull secret, and returns the
    /// image's id.
    async fn image(
        &self,
        namespace: &str,
        image: &str,
        policy: &str,
    ) -> Result<String, ImageError> {
        let container = json!({"name": "c", "image": image, "imagePullPolicy": policy});
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": namespace, "uid": format!("{namespace}-{policy}")},
            "spec": {"containers": [container], "imagePullSecrets": [{"name": "pull"}]},
        }))
        .unwrap();
        let container: &Spec = &pod.spec.as_ref().unwrap().containers[0];
        let image = self.rig.agent.images.ensure(&pod, container).await;
        image.map(|image| image.id)
    }
}

#[tokio::test(start_paused = true)]
async fn image_pulled_with_a_secret_is_denied_to_other_pods() {
    let node = ImageRig::new().await;
    let fake = &node.rig.fake;
    let reason = |image: Result<String, ImageError>| image.unwrap_err().reason;
    fake.set_owner(PRIVATE, "team");
    node.give_secret("a", "s1", "team");
    let id = node.image("a", PRIVATE, "Always").await.unwrap();

    let denied = node.image("b", PRIVATE, "IfNotPresent").await;
    assert_eq!(reason(denied), "ErrImagePull");
    fake.set_owner(PRIVATE_AT_HUB, "team");
    let id_at_hub = node.image("a", PRIVATE_AT_HUB, "Always").await.unwrap();
    for name in [PRIVATE, PRIVATE_AT_HUB, id_at_hub.as_str()] {
        let denied = node.image("b", name, "Never").await.unwrap_err();
        assert_eq!(denied.reason, "ErrImageNeverPull");
        let cause = "does not have the proper credentials";
        assert!(denied.message.contains(cause), "{}", denied.message);
    }
    let n_pulls = node.rig.count("pull");
    for policy in ["IfNotPresent", "Never"] {
        assert_eq!(node.image("a", PRIVATE, policy).await.as_ref(), Ok(&id));
    }
    // Another secret with the same credentials is accepted, and stays so when its content changes.
    node.give_secret("c", "s2", "team");
    assert!(node.image("c", PRIVATE, "Never").await.is_ok());
    node.give_secret("c", "s2", "renamed");
    assert!(node.image("c", PRIVATE, "Never").await.is_ok());
    node.give_secret("c", "s3", "stranger");
    let denied = node.image("c", PRIVATE, "Never").await;
    assert_eq!(reason(denied), "ErrImageNeverPull");
    let preloaded = node.image("b", "built:1", "Never").await;
    assert!(preloaded.is_ok());
    assert_eq!(node.rig.count("pull"), n_pulls);
}

#[tokio::test(start_paused = true)]
async fn image_pulled_anonymously_is_allowed_for_all_pods() {
    let node = ImageRig::new().await;
    node.give_secret("a", "s1", "team");
    node.image("a", PRIVATE, "Always").await.unwrap();
    assert!(node.image("b", PRIVATE, "Never").await.is_err());
    assert!(node.image("b", PRIVATE, "IfNotPresent").await.is_ok());
    assert_eq!(node.rig.count("pull"), 2);
    assert!(node.image("c", PRIVATE, "Never").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn gc_removes_all_pulled_versions_but_no_preloaded_images() {
    let node = ImageRig::new().await;
    std::fs::write(node.dir.join("pulled-images.json"), r#"{"old:1": 5}"#).unwrap();
    let first = node.image("a", "app:latest", "Always").await.unwrap();
    node.rig.fake.publish("app:latest");
    let second = node.image("a", "app:latest", "Always").await.unwrap();
    assert_ne!(first, second);
    node.image("a", "built:1", "IfNotPresent").await.unwrap();
    let removed = || {
        let calls = node.rig.fake.calls().into_iter();
        calls
            .filter_map(|call| Some(call.strip_prefix("remove-image ")?.to_owned()))
            .collect::<BTreeSet<_>>()
    };
    let mut collector = ImageCollector::default();
    collector.collect(&node.rig.agent.images, true).await;
    assert_eq!(removed(), BTreeSet::from(["sha256:old:1".to_owned()]));
    tokio::time::sleep(200 * SECOND).await;
    collector.collect(&node.rig.agent.images, true).await;
    let all = BTreeSet::from(["sha256:old:1".to_owned(), first, second]);
    assert_eq!(removed(), all);
}
