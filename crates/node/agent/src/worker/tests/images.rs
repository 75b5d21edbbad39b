//! Which pods may use the images that are on the node, and which images are removed.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use k8s_openapi::api::core::v1::Container as Spec;
use kontiki_proto::node::AssignmentChange;

use super::*;
use crate::images::garbage::Collector;
use crate::images::{NoImage, ensure};
use crate::mirror::resource;

const PRIVATE: &str = "reg.example/team/app:1";
/// One at Docker Hub, whose id is a valid reference too.
const PRIVATE_AT_HUB: &str = "private";

/// A node with a data directory of its own.
struct Home {
    rig: Rig,
    folder: PathBuf,
}

impl Home {
    async fn new(name: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("kontiki-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&folder);
        std::fs::create_dir_all(&folder).unwrap();
        let rig = Rig::over(one_container(json!({})), Some(folder.clone())).await;
        Self { rig, folder }
    }

    /// Gives a namespace a pull secret.
    fn give_secret(&self, namespace: &str, uid: &str, username: &str) {
        let entry = json!({"username": username, "password": "p"});
        let auth = json!({"auths": {"reg.example": entry, "docker.io": entry}});
        let data = BASE64_STANDARD.encode(auth.to_string());
        let metadata = json!({"name": "pull", "namespace": namespace, "uid": uid});
        let secret = json!({"metadata": metadata, "data": {".dockerconfigjson": data}});
        let change = AssignmentChange {
            resource: resource::SECRETS.into(),
            namespace: namespace.into(),
            name: "pull".into(),
            uid: uid.into(),
            revision: 1,
            object_json: secret.to_string().into(),
        };
        self.rig.node.mirror.apply(false, vec![change]);
    }

    /// The id of the image that a pod of a namespace gets, which has the secret if there is one.
    async fn image(&self, namespace: &str, image: &str, policy: &str) -> Result<String, NoImage> {
        let container = json!({"name": "c", "image": image, "imagePullPolicy": policy});
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": namespace, "uid": format!("{namespace}-{policy}")},
            "spec": {"containers": [container], "imagePullSecrets": [{"name": "pull"}]},
        }))
        .unwrap();
        let container: &Spec = &pod.spec.as_ref().unwrap().containers[0];
        let image = ensure(&self.rig.node, &pod, container).await;
        image.map(|image| image.id)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

#[tokio::test(start_paused = true)]
async fn an_image_that_was_pulled_with_a_secret_is_not_for_others() {
    let home = Home::new("private").await;
    let fake = &home.rig.fake;
    let reason = |image: Result<String, NoImage>| image.unwrap_err().reason;
    fake.set_owner(PRIVATE, "team");
    home.give_secret("a", "s1", "team");
    let id = home.image("a", PRIVATE, "Always").await.unwrap();

    let denied = home.image("b", PRIVATE, "IfNotPresent").await;
    assert_eq!(reason(denied), "ErrImagePull");
    fake.set_owner(PRIVATE_AT_HUB, "team");
    let id_at_hub = home.image("a", PRIVATE_AT_HUB, "Always").await.unwrap();
    for name in [PRIVATE, PRIVATE_AT_HUB, id_at_hub.as_str()] {
        let denied = home.image("b", name, "Never").await.unwrap_err();
        assert_eq!(denied.reason, "ErrImageNeverPull");
        let why = "does not have the proper credentials";
        assert!(denied.message.contains(why), "{}", denied.message);
    }
    let n_pulls = home.rig.count("pull");
    for policy in ["IfNotPresent", "Never"] {
        assert_eq!(home.image("a", PRIVATE, policy).await.as_ref(), Ok(&id));
    }
    // The same credentials in another secret are as good, and that one may change later.
    home.give_secret("c", "s2", "team");
    assert!(home.image("c", PRIVATE, "Never").await.is_ok());
    home.give_secret("c", "s2", "renamed");
    assert!(home.image("c", PRIVATE, "Never").await.is_ok());
    home.give_secret("c", "s3", "stranger");
    assert_eq!(
        reason(home.image("c", PRIVATE, "Never").await),
        "ErrImageNeverPull"
    );
    assert!(
        home.image("b", "built:1", "Never").await.is_ok(),
        "preloaded"
    );
    assert_eq!(home.rig.count("pull"), n_pulls);
}

#[tokio::test(start_paused = true)]
async fn an_image_that_anyone_can_pull_is_for_all() {
    let home = Home::new("public").await;
    home.give_secret("a", "s1", "team");
    home.image("a", PRIVATE, "Always").await.unwrap();
    assert!(home.image("b", PRIVATE, "Never").await.is_err());
    assert!(home.image("b", PRIVATE, "IfNotPresent").await.is_ok());
    assert_eq!(home.rig.count("pull"), 2);
    assert!(home.image("c", PRIVATE, "Never").await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn all_versions_of_an_image_are_removed_and_nothing_that_others_brought() {
    let home = Home::new("garbage").await;
    std::fs::write(home.folder.join("pulled-images.json"), r#"{"old:1": 5}"#).unwrap();
    let first = home.image("a", "app:latest", "Always").await.unwrap();
    home.rig.fake.publish("app:latest");
    let second = home.image("a", "app:latest", "Always").await.unwrap();
    assert_ne!(first, second);
    home.image("a", "built:1", "IfNotPresent").await.unwrap();
    let removed = || {
        let calls = home.rig.fake.calls().into_iter();
        let ids = calls.filter_map(|call| Some(call.strip_prefix("remove-image ")?.to_owned()));
        ids.collect::<BTreeSet<_>>()
    };
    let mut collector = Collector::default();
    collector.collect(&home.rig.node, true).await;
    assert_eq!(removed(), BTreeSet::from(["sha256:old:1".to_owned()]));
    tokio::time::sleep(200 * SECOND).await;
    collector.collect(&home.rig.node, true).await;
    let all = BTreeSet::from(["sha256:old:1".to_owned(), first, second]);
    assert_eq!(removed(), all);
}
