//! Private images: a registry with authentication, and pods with and without pull secrets.

mod archives;
mod cluster_wide;
mod machine;

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use kontiki_tests::runtime::import_busybox;
use kontiki_tests::{Kubectl, LocalCluster, eventually, run_checked};
use serde_json::{Value, json};

const USER: &str = "team";
/// In standard base64, this has a `+` and a `/` at any offset, and the engine rejects both.
const PASSWORD: &str = "s~~~e???t>>>";
/// The bcrypt hash of `PASSWORD`; the registry accepts no other kind.
const HASH: &str = "$2b$05$xzh6RJBmXN1zOU3dFijTieoxqYDNYNry0fGPP0Qr0RgWNmnUAfbee";

pub fn docker(args: &[&str]) {
    run_checked(Command::new("docker").args(args));
}

/// Debian's `docker-registry` with one image. It listens on loopback, where Docker Engine does not
/// require TLS.
pub struct Registry {
    process: Child,
    address: String,
    pub image: String,
}

impl Registry {
    pub async fn start(dir: &Path) -> Self {
        Self::start_with(dir, json!({"addr": "127.0.0.1:0"})).await
    }

    async fn start_with(dir: &Path, http: Value) -> Self {
        let users = dir.join("users");
        let config = dir.join("registry.yaml");
        std::fs::write(&users, format!("{USER}:{HASH}\n")).unwrap();
        let settings = json!({
            "version": 0.1,
            "storage": {"filesystem": {"rootdirectory": dir.join("images")}},
            "http": http,
            "auth": {"htpasswd": {"realm": "test", "path": users}},
        });
        std::fs::write(&config, settings.to_string()).unwrap();
        let log = dir.join("registry.log");
        let process = Command::new("docker-registry")
            .arg("serve")
            .arg(&config)
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let mut registry = Self { process, address: String::new(), image: String::new() };
        registry.address = eventually("the registry listens", || async {
            let text = std::fs::read_to_string(&log).unwrap();
            let (_, address) = text.split_once("listening on ")?;
            Some(address.split_once(['"', ','])?.0.to_owned())
        })
        .await;
        registry.image = format!("{}/private:v1", registry.address);
        registry
    }

    /// Logs in with a separate config, because all pods may use the host's. Returns its directory.
    pub fn log_in(&self, dir: &Path) -> String {
        let config = dir.join("docker").to_string_lossy().into_owned();
        docker(&["--config", &config, "login", "-u", USER, "-p", PASSWORD, &self.address]);
        config
    }

    /// Pushes a new image and removes the local copy. The engine would download nothing for an
    /// image that it has under another name.
    fn push_image(&self, dir: &Path) {
        let config = self.log_in(dir);
        let image = self.image.as_str();
        import_busybox(image);
        docker(&["--config", &config, "push", image]);
        docker(&["rmi", image]);
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        // Remove the copy that the node pulled.
        let _ = Command::new("docker").args(["rmi", &self.image]).output();
    }
}

fn pod(namespace: &str, name: &str, image: &str, policy: &str, secrets: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}, namespace: {namespace}}}
spec:
  terminationGracePeriodSeconds: 0
  imagePullSecrets: [{secrets}]
  containers:
  - {{name: main, image: '{image}', imagePullPolicy: {policy}, command: [/bin/busybox, sleep, '3600']}}
"
    )
}

/// Waits until a pod's container is waiting for one of `reasons`, with `fragment` in its message.
async fn wait_for_reason(
    kubectl: &Kubectl,
    namespace: &str,
    name: &str,
    reasons: &[&str],
    fragment: &str,
) {
    eventually(&format!("{name} waits: {fragment}"), || async {
        let get = ["get", "pod", name, "-n", namespace];
        let pod = kubectl.json(&get).await.ok()?;
        let waiting = &pod["status"]["containerStatuses"][0]["state"]["waiting"];
        let matches = reasons.contains(&waiting["reason"].as_str()?)
            && waiting["message"].as_str()?.contains(fragment);
        matches.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn private_image_requires_a_pull_secret() {
    let cluster = LocalCluster::up(1, 1);
    let dir = cluster.scratch().join("registry");
    std::fs::create_dir(&dir).unwrap();
    let registry = Registry::start(&dir).await;
    registry.push_image(&dir);
    let kubectl = cluster.kubectl();
    let server = format!("--docker-server={}", registry.address);
    let user = format!("--docker-username={USER}");
    let password = format!("--docker-password={PASSWORD}");
    let kind = "docker-registry";
    let secret = ["create", "secret", kind, "pull", &server, &user, &password];
    kubectl.run(&secret).await.unwrap();
    kubectl.run(&["create", "namespace", "other"]).await.unwrap();

    let image = registry.image.as_str();
    let failed = ["ErrImagePull", "ImagePullBackOff"];
    let no_login = "no basic auth credentials";
    let bare = pod("default", "bare", image, "IfNotPresent", "");
    kubectl.apply(&bare).await.unwrap();
    wait_for_reason(&kubectl, "default", "bare", &failed, no_login).await;

    let entitled = pod("default", "entitled", image, "IfNotPresent", "{name: pull}");
    kubectl.apply(&entitled).await.unwrap();
    let ready = "--for=condition=Ready";
    let wait = ["wait", ready, "pod/entitled", "--timeout=60s"];
    kubectl.run(&wait).await.unwrap();

    // The image is now on the node, but pods of another namespace must not use it.
    for (name, policy) in [("other", "IfNotPresent"), ("never", "Never")] {
        let manifest = pod("other", name, image, policy, "{name: pull}");
        // Retry until the new namespace has its default ServiceAccount.
        eventually("the pod is created", || async { kubectl.apply(&manifest).await.ok() }).await;
    }
    wait_for_reason(&kubectl, "other", "other", &failed, no_login).await;
    let fragment = "does not have the proper credentials";
    wait_for_reason(&kubectl, "other", "never", &["ErrImageNeverPull"], fragment).await;
}
