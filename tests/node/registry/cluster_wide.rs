//! A mirror, its certificate authority and its credentials, set once for the cluster.

use std::path::Path;

use kontiki_tests::{LocalCluster, eventually};
use serde_json::json;

use super::{PASSWORD, Registry, USER, pod, wait_for_reason};

/// A registry with a self-signed certificate, which is also returned.
async fn start_with_tls(dir: &Path) -> (Registry, String) {
    let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = dir.join("tls.crt");
    let key = dir.join("tls.key");
    std::fs::write(&certificate, signed.cert.pem()).unwrap();
    std::fs::write(&key, signed.signing_key.serialize_pem()).unwrap();
    let http = json!({"addr": "127.0.0.1:0", "tls": {"certificate": certificate, "key": key}});
    (Registry::start_with(dir, http).await, signed.cert.pem())
}

#[tokio::test(flavor = "multi_thread")]
async fn running_node_pulls_from_a_private_mirror_with_its_own_authority() {
    let cluster = LocalCluster::up(1, 1);
    let origin_dir = tempfile::tempdir().unwrap();
    let mirror_dir = tempfile::tempdir().unwrap();
    let origin = Registry::start(origin_dir.path()).await;
    let (mirror, authority) = start_with_tls(mirror_dir.path()).await;
    mirror.push_image(mirror_dir.path());
    let kubectl = cluster.kubectl();
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"namespace": "kube-system", "name": "kontiki-settings"},
        "data": {
            "registry-mirrors": format!("{} https://{}", origin.address, mirror.address),
            "registry-ca-bundles": format!("{}\n{authority}", mirror.address),
        },
    });
    kubectl.apply(&settings.to_string()).await.unwrap();
    kubectl.apply(&pod("default", "early", &origin.image, "Always", "")).await.unwrap();
    let failed = ["ErrImagePull", "ImagePullBackOff"];
    wait_for_reason(&kubectl, "default", "early", &failed, "no basic auth credentials").await;

    let server = format!("--docker-server={}", mirror.address);
    let user = format!("--docker-username={USER}");
    let password = format!("--docker-password={PASSWORD}");
    let create = ["create", "secret", "docker-registry", "kontiki-registry-credentials"];
    let arguments = ["--namespace=kube-system", &server, &user, &password];
    kubectl.run(&[&create[..], &arguments[..]].concat()).await.unwrap();
    for (name, image) in [("mirrored", &origin.image), ("direct", &mirror.image)] {
        kubectl.apply(&pod("default", name, image, "Always", "")).await.unwrap();
        let wait = ["wait", "--for=condition=Ready", "pod", name, "--timeout=120s"];
        kubectl.run(&wait).await.unwrap();
    }
    let origin_log = std::fs::read_to_string(origin_dir.path().join("registry.log")).unwrap();
    assert!(!origin_log.contains("authorized request"), "the origin got the mirror's credentials");

    // Docker verifies no certificate on loopback, so only its file shows the authority there.
    let docker_dir = Path::new("/etc/docker/certs.d").join(&mirror.address);
    assert_eq!(docker_dir.exists(), kontiki_tests::runtime::is_docker());
    kubectl.run(&["delete", "configmap", "-n", "kube-system", "kontiki-settings"]).await.unwrap();
    eventually("the authority is removed", || async { (!docker_dir.exists()).then_some(()) }).await;
}
