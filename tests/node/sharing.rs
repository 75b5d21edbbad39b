//! Tests that pods in the namespace `blue` still start while the namespace `red` uses as many of a
//! node's process IDs or downloads as it can.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{StatusCode, Uri};
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::busybox::{IMAGE, load_busybox};

/// The limit on the process IDs of all pods together. A test pod also stops forking at this number,
/// in case the limit does not work.
const MAX_PIDS: u64 = 280;
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

async fn create_pod(kubectl: &Kubectl, namespace: &str, name: &str, image: &str, script: &str) {
    let container =
        json!({"name": "main", "image": image, "command": ["/bin/busybox", "sh", "-c", script]});
    let manifest = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace},
            "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}},
    ]});
    let manifest = manifest.to_string();
    // Retry until the new namespace has its default ServiceAccount.
    eventually("the pod is created", || async { kubectl.apply(&manifest).await.ok() }).await;
}

async fn wait_for_log(kubectl: &Kubectl, namespace: &str, name: &str, text: &str) {
    eventually(&format!("{name} logs {text:?}"), || async {
        kubectl.run(&["logs", "-n", namespace, name]).await.ok()?.contains(text).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forking_pods_leave_process_ids_to_another_namespace() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let read = |name: &str| -> u64 {
        std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).unwrap().trim().parse().unwrap()
    };
    let reserved = (read("pid_max").min(read("threads-max")) - MAX_PIDS).to_string();
    let reserve = cluster.reconfigure_node("node-1", |config| {
        config.system_reserved.insert("pid".into(), reserved);
    });
    reserve.await;
    let kubectl = cluster.kubectl();
    // Fork in a subshell, because a shell exits when a fork fails. The subshell's children keep
    // running.
    let fork = |n_processes: u64| {
        format!(
            "(i=0; while [ $i -lt {n_processes} ]; do /bin/busybox sleep 900 & i=$((i+1)); done) \
             && echo forked || echo refused; exec /bin/busybox sleep 900"
        )
    };
    // With only a limit per pod, each of these pods would get more than half of the process IDs.
    for name in ["first", "second"] {
        create_pod(&kubectl, "red", name, IMAGE, &fork(MAX_PIDS)).await;
        wait_for_log(&kubectl, "red", name, "refused").await;
    }
    create_pod(&kubectl, "blue", "modest", IMAGE, &fork(20)).await;
    wait_for_log(&kubectl, "blue", "modest", "forked").await;
}

/// A registry that never sends the layers of the images `red-N`.
#[derive(Default)]
struct Registry {
    /// Manifests and blobs by their paths; `None` for a blob that is never sent.
    files: BTreeMap<String, Option<Bytes>>,
    /// The paths of the requests that hang.
    stalled: Mutex<BTreeSet<String>>,
}

fn digest(content: &[u8]) -> String {
    format!("sha256:{}", kontiki_pki::digest_of_der(content))
}

impl Registry {
    /// Adds an image with one layer. The layer contains busybox and `address`, so that no engine
    /// has it cached.
    fn add(&mut self, address: &str, name: &str, is_stalling: bool) {
        let mut layer = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_size(0);
        layer.append_data(&mut header, format!("{name}@{address}"), std::io::empty()).unwrap();
        if !is_stalling {
            layer.append_path_with_name("/bin/busybox", "bin/busybox").unwrap();
        }
        let layer = self.add_blob(name, "layer.v1.tar", layer.into_inner().unwrap(), is_stalling);
        let config = json!({
            "architecture": kontiki_runtime::images::architecture(), "os": "linux", "config": {},
            "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
        });
        let config = self.add_blob(name, "config.v1+json", config.to_string().into(), false);
        let manifest = json!({
            "schemaVersion": 2, "mediaType": MANIFEST_TYPE, "config": config, "layers": [layer],
        });
        let manifest = Bytes::from(manifest.to_string());
        for reference in ["v1".to_owned(), digest(&manifest)] {
            self.files.insert(format!("/v2/{name}/manifests/{reference}"), Some(manifest.clone()));
        }
    }

    /// Returns the blob's descriptor.
    fn add_blob(&mut self, name: &str, kind: &str, blob: Vec<u8>, is_stalling: bool) -> Value {
        let digest = digest(&blob);
        let size = blob.len();
        let content = (!is_stalling).then(|| blob.into());
        self.files.insert(format!("/v2/{name}/blobs/{digest}"), content);
        json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size})
    }
}

async fn serve(State(registry): State<Arc<Registry>>, uri: Uri) -> Response {
    match registry.files.get(uri.path()) {
        Some(Some(file)) => ([(CONTENT_TYPE, MANIFEST_TYPE)], file.clone()).into_response(),
        Some(None) => {
            registry.stalled.lock().unwrap().insert(uri.path().to_owned());
            std::future::pending().await
        }
        None if uri.path() == "/v2/" => StatusCode::OK.into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Removes the copy of an image that Docker has pulled.
struct RemoveOnDrop(String);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["rmi", &self.0]).output();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_pulls_leave_a_download_to_another_namespace() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut registry = Registry::default();
    let red = ["red-1", "red-2", "red-3", "red-4"];
    red.iter().for_each(|name| registry.add(&address, name, true));
    registry.add(&address, "blue", false);
    let registry = Arc::new(registry);
    let router = axum::Router::new().fallback(serve).with_state(Arc::clone(&registry));
    let blue = RemoveOnDrop(format!("{address}/blue:v1"));

    let cluster = LocalCluster::up(1, 1);
    // Raise the timeout. Otherwise a stalled pull would be cancelled, which frees its slot.
    let be_patient = cluster.reconfigure_node("node-1", |config| {
        config.image_pull_progress_timeout = std::num::NonZeroU32::new(3600);
    });
    be_patient.await;
    let kubectl = cluster.kubectl();
    let run_pods = async {
        for name in red {
            create_pod(&kubectl, "red", name, &format!("{address}/{name}:v1"), "true").await;
        }
        eventually("all pods of red wait for their images", || async {
            let get = ["get", "events", "-n", "red", "--field-selector=reason=Pulling"];
            let n_pulling = kubectl.json(&get).await.ok()?["items"].as_array()?.len();
            (n_pulling >= red.len() && registry.stalled.lock().unwrap().len() >= 2).then_some(())
        })
        .await;
        let script = "echo started; exec /bin/busybox sleep 900";
        create_pod(&kubectl, "blue", "modest", &blue.0, script).await;
        wait_for_log(&kubectl, "blue", "modest", "started").await;
    };
    tokio::select! {
        () = run_pods => {}
        served = axum::serve(listener, router).into_future() => panic!("the registry has ended: {served:?}"),
    }
}
