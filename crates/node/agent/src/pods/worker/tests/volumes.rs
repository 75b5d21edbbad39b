//! Volumes, tokens and devices over the lifetime of a pod.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use kontiki_agent_volumes::tokens::Issuer;
use kontiki_agent_volumes::{dirs, empty_dir};
use kontiki_base::resources;
use kontiki_proto::node::{RequestTokenRequest, RequestTokenResponse};
use kontiki_runtime::RecursiveReadOnly;

use super::*;

/// Issues numbered tokens that are valid for ten minutes, or fails if the test wants that.
#[derive(Clone, Default)]
struct FakeIssuer {
    n_issued: Arc<std::sync::atomic::AtomicU64>,
    is_unavailable: Arc<std::sync::atomic::AtomicBool>,
}

const LIFE_MS: u64 = 600_000;

struct IssuerWithClock(FakeIssuer, SharedClock);

impl Issuer for IssuerWithClock {
    fn issue(
        &self,
        request: RequestTokenRequest,
    ) -> BoxFuture<'_, Result<RequestTokenResponse, tonic::Status>> {
        assert_eq!(request.expiration_seconds as u64 * 1000, LIFE_MS);
        assert_eq!(request.pod_uid, "u1");
        assert_eq!(request.service_account, "robot");
        let answer = if self.0.is_unavailable.load(Ordering::SeqCst) {
            Err(tonic::Status::unavailable("away"))
        } else {
            Ok(RequestTokenResponse {
                token: format!("t{}", self.0.n_issued.fetch_add(1, Ordering::SeqCst) + 1),
                expires_unix_ms: (self.1.unix_ms() + LIFE_MS) as i64,
            })
        };
        Box::pin(std::future::ready(answer))
    }
}

/// A pod that mounts a projected token as the volume `v`.
fn pod_with_token() -> Value {
    let mut spec = one_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}));
    spec["spec"]["serviceAccountName"] = "robot".into();
    let source = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": 600}});
    spec["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
    spec
}

#[tokio::test(start_paused = true)]
async fn token_is_renewed_before_expiry_and_after_an_agent_restart() {
    let dir = TempDir::new();
    let mounts = json!([{"name": "v", "mountPath": "/v"}, {"name": "away", "mountPath": "/away"}]);
    let mut rig = Rig::over(pod_with_token(), Some(dir.clone())).await;
    let file = dir.join("pods/u1/volumes/v/token");
    let token = || std::fs::read_to_string(&file).unwrap_or_default();
    rig.advance(SECOND).await;
    assert_eq!(token(), "", "no issuer is connected");
    assert!(rig.fake.running("kontiki_main").is_none());

    let issuer = FakeIssuer::default();
    let clock = Arc::clone(&rig.agent.node.clock);
    rig.agent.tokens.connected(IssuerWithClock(issuer.clone(), clock));
    rig.advance(6 * SECOND).await;
    assert_eq!(token(), "t1");
    assert!(rig.fake.running("kontiki_main").is_some());
    rig.advance(460 * SECOND).await;
    assert_eq!(token(), "t1");
    issuer.is_unavailable.store(true, Ordering::SeqCst);
    rig.advance(30 * SECOND).await;
    assert_eq!(token(), "t1", "still good");
    issuer.is_unavailable.store(false, Ordering::SeqCst);
    rig.advance(35 * SECOND).await;
    assert_eq!(token(), "t2");

    rig.worker.abort();
    rig.agent.tokens.forget("u1");
    // An unavailable CSI driver does not delay the token.
    let volume = json!({"name": "away", "csi": {"driver": "away.kontiki.io"}});
    let volumes = rig.pod["spec"]["volumes"].as_array_mut();
    volumes.unwrap().push(volume);
    rig.pod["spec"]["containers"][0]["volumeMounts"] = mounts;
    rig.worker = start_worker(&rig.agent, &rig.mailbox, &rig.pod);
    rig.advance(SECOND).await;
    assert_eq!(token(), "t3");
    assert_eq!(rig.count("start kontiki_main"), 1);
    rig.delete(0);
    rig.advance(SECOND).await;
    assert!(!file.exists());
}

#[tokio::test(start_paused = true)]
async fn key_rotation_replaces_tokens_early() {
    let dir = TempDir::new();
    let mut rig = Rig::over(pod_with_token(), Some(dir.clone())).await;
    let token = || std::fs::read_to_string(dir.join("pods/u1/volumes/v/token")).unwrap();
    let issuer = IssuerWithClock(FakeIssuer::default(), Arc::clone(&rig.agent.node.clock));
    rig.agent.tokens.connected(issuer);
    rig.advance(6 * SECOND).await;
    assert_eq!(token(), "t1");

    let tls = kontiki_pki::Identity::from(kontiki_pki::TlsConfig {
        ca_pem: "".into(),
        cert_pem: "".into(),
        key_pem: "".into(),
        server_name: String::new(),
    });
    for _ in 0..2 {
        let Components { tokens, cache, .. } = &rig.agent;
        tokens.set_ca_digest("rotated".into(), cache, &tls);
        rig.mailbox.config();
        rig.advance(SECOND).await;
        assert_eq!(token(), "t2");
        assert_eq!(*tls.published().borrow(), "rotated");
    }
    rig.delete(0);
    rig.advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn terminal_phase_waits_for_devices_but_not_for_volumes() {
    let dir = TempDir::new();
    let devices = dir.join("pods/u1/devices.json");
    let volume = dir.join("kubelet/pods/u1/volumes/kubernetes.io~csi/v/kontiki.json");
    let claim = json!({
        "entry": "gpu", "driver": "away.kontiki.io", "namespace": "default", "name": "gpu",
        "uid": "c1", "devices": [],
    });
    let note = json!({"driver": "away.kontiki.io", "handle": "v", "staged": null});
    for (path, text) in [(&devices, json!([claim])), (&volume, note)] {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text.to_string()).unwrap();
    }
    let mut spec = one_container(json!({}));
    spec["spec"]["restartPolicy"] = "Never".into();
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(SECOND).await;
    rig.fake.finish("kontiki_main", 0);
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.condition("Ready"), "False", "the pod takes no traffic");
    std::fs::remove_file(&devices).unwrap();
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.phase(), "Succeeded");
    assert!(volume.exists(), "its driver is still away");
    rig.worker.abort();
}

#[tokio::test(start_paused = true)]
async fn recursive_read_only_depends_on_the_runtime() {
    let dir = TempDir::new();
    let mounts = ["Enabled", "IfPossible", "Disabled"].map(|mode| {
        let path = format!("/{mode}");
        json!({"name": "v", "mountPath": path, "readOnly": true, "recursiveReadOnly": mode})
    });
    let mut spec = one_container(json!({"volumeMounts": mounts}));
    spec["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": "/"}}]);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.fake.set_recursive_read_only(&["another"]);
    rig.advance(SECOND).await;
    let reported = rig.container_status(0);
    let waiting = reported.state.unwrap().waiting.unwrap();
    let reason = waiting.reason.as_deref();
    assert_eq!(reason, Some("CreateContainerConfigError"));
    let message = waiting.message.unwrap();
    assert!(message.ends_with("not supported by the runtime"));

    rig.fake.set_recursive_read_only(&["", "another"]);
    rig.advance(6 * SECOND).await;
    let made = rig.fake.spec("kontiki_main").unwrap().mounts;
    let modes: Vec<RecursiveReadOnly> = made.iter().take(3).map(|mount| mount.recursion).collect();
    let expected =
        [RecursiveReadOnly::Enabled, RecursiveReadOnly::IfPossible, RecursiveReadOnly::Disabled];
    assert_eq!(modes, expected);
    let reported = rig.container_status(0).volume_mounts.unwrap().into_iter();
    let reported: Vec<String> = reported.filter_map(|it| it.recursive_read_only).collect();
    assert_eq!(reported, ["Enabled", "Enabled", "Disabled"]);
    rig.delete(0);
    rig.advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn ephemeral_container_has_a_termination_message() {
    let dir = TempDir::new();
    let mut spec = one_container(json!({}));
    spec["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "img:1"}]);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(SECOND).await;
    std::fs::write(dir.join("pods/u1/containers/debug/0"), "found it").unwrap();
    assert!(rig.fake.finish("kontiki_debug", 0));
    rig.advance(SECOND).await;
    let reported = rig.status().ephemeral_container_statuses.unwrap().remove(0);
    let ended = reported.state.unwrap().terminated.unwrap();
    assert_eq!(ended.message.as_deref(), Some("found it"));
    rig.delete(0);
    rig.advance(SECOND).await;
}

fn set_config(rig: &Rig, name: &str, data: Option<Value>) {
    let object = data.map(|data| json!({"metadata": {"name": name}, "data": data}));
    let change = kontiki_proto::node::AssignmentChange {
        resource: resources::CONFIG_MAPS.to_string(),
        namespace: "default".into(),
        name: name.into(),
        object_json: object.map_or_else(String::new, |it| it.to_string()).into(),
        ..Default::default()
    };
    rig.agent.cache.apply(false, vec![change]);
    rig.mailbox.config();
}

#[tokio::test(start_paused = true)]
async fn pod_waits_only_for_volumes_that_it_mounts() {
    let dir = TempDir::new();
    let mut spec = one_container(json!({}));
    spec["spec"]["volumes"] = json!([{"name": "v", "configMap": {"name": "missing"}}]);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.messages("FailedMount"), [] as [&str; 0]);

    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    rig.pod["spec"]["ephemeralContainers"] =
        json!([{"name": "shell", "image": "img:1", "volumeMounts": mounts}]);
    rig.update_pod();
    rig.advance(SECOND).await;
    assert!(rig.fake.running("kontiki_shell").is_none());
    let reason = "MountVolume.SetUp failed for volume \"v\" : configmap \"missing\" not found";
    assert_eq!(rig.messages("FailedMount"), [reason]);
    set_config(&rig, "missing", Some(json!({"key": "here"})));
    rig.advance(6 * SECOND).await;
    assert!(rig.fake.running("kontiki_shell").is_some());
    let file = dir.join("pods/u1/volumes/v/key");
    assert_eq!(std::fs::read_to_string(file).unwrap(), "here");
    rig.delete(0);
    rig.advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn pod_has_no_sandbox_until_its_volumes_are_mounted() {
    let dir = TempDir::new();
    let mut spec = one_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}));
    spec["spec"]["volumes"] = json!([{"name": "v", "configMap": {"name": "late"}}]);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(18 * SECOND).await;
    assert_eq!((rig.count("create"), rig.status().pod_ip), (0, None));
    assert_eq!(rig.condition("PodReadyToStartContainers"), "False");
    let state = json!(rig.container_status(0).state);
    assert_eq!(state, json!({"waiting": {"reason": "ContainerCreating"}}));
    set_config(&rig, "late", Some(json!({"key": "here"})));
    rig.advance(SECOND).await;
    assert_eq!(rig.phase(), "Running", "the pod does not wait for its next retry");
    let parent = std::fs::metadata(dir.join("pods/u1/volumes")).unwrap();
    assert_eq!(parent.mode() & 0o777, 0o750, "the machine's users cannot write into the volume");
    rig.delete(0);
    rig.advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn downward_api_volume_follows_labels_and_annotations() {
    let dir = TempDir::new();
    let fields = ["labels", "annotations"];
    let items = fields.map(
        |field| json!({"path": field, "fieldRef": {"fieldPath": format!("metadata.{field}")}}),
    );
    let mut spec = one_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}));
    spec["spec"]["volumes"] = json!([{"name": "v", "downwardAPI": {"items": items}}]);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.advance(SECOND).await;
    for field in fields {
        rig.pod["metadata"][field] = json!({"version": "new"});
        rig.update_pod();
        rig.advance(SECOND).await;
        let text = std::fs::read_to_string(dir.join("pods/u1/volumes/v").join(field)).unwrap();
        assert!(text.contains("version=\"new\""), "{field}: {text}");
    }
    // Without the privilege to mount, no volume is in memory.
    let volume = dir.join("pods/u1/volumes/v");
    let secret = dir.join("pods/u1/volumes/secret");
    let pod = serde_json::from_value(rig.pod.clone()).unwrap();
    empty_dir::in_memory(&rig.agent.node, &pod, &secret).unwrap();
    assert_eq!(dirs::is_mounted(&volume).unwrap(), dirs::is_mounted(&secret).unwrap());
    rig.delete(0);
    rig.advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn missing_source_does_not_block_updates_of_other_volumes() {
    let dir = TempDir::new();
    let names = ["first", "second"];
    let mounts = names.map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let mut spec = one_container(json!({"volumeMounts": mounts}));
    let volumes = names.map(|name| json!({"name": name, "configMap": {"name": name}}));
    spec["spec"]["volumes"] = json!(volumes);
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    let show =
        |rig: &Rig, name: &str, text: &str| set_config(rig, name, Some(json!({"key": text})));
    names.iter().for_each(|name| show(&rig, name, "old"));
    rig.advance(6 * SECOND).await;
    assert_eq!(rig.phase(), "Running");

    set_config(&rig, "first", None);
    show(&rig, "second", "new");
    rig.advance(SECOND).await;
    let contents = names
        .map(|name| dir.join("pods/u1/volumes").join(name).join("key"))
        .map(|file| std::fs::read_to_string(file).unwrap());
    assert_eq!(contents, ["old", "new"]);
    rig.delete(0);
    rig.advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn image_volume_pull_failure_is_reported_as_a_waiting_reason() {
    let dir = TempDir::new();
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let spec = pod(json!({
        "containers": [
            {"name": "main", "image": "img:1", "volumeMounts": mounts},
            {"name": "other", "image": "img:1"},
        ],
        "volumes": [{"name": "v", "image": {"reference": "data:1"}}],
    }));
    let mut rig = Rig::over(spec, Some(dir.clone())).await;
    rig.fake.set_absent("data:1", true);
    rig.advance(Duration::from_millis(500)).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "ErrImagePull");
    assert!(rig.fake.running("kontiki_other").is_some());
    rig.advance(3 * SECOND).await;
    assert_eq!(rig.waiting_reason(0).unwrap(), "ImagePullBackOff");
    rig.fake.set_absent("data:1", false);
    rig.advance(12 * SECOND).await;
    assert_eq!(rig.waiting_reason(0), None);
    let images = rig.fake.spec("kontiki_main").unwrap().images;
    assert_eq!((images.len(), images[0].target.as_str()), (1, "/v"));
    rig.delete(0);
    rig.advance(SECOND).await;
}
