//! Files, tokens and devices of a pod, from before its first container until after its last.

use std::sync::atomic::Ordering;

use futures::future::BoxFuture;
use kontiki_proto::node::{RequestTokenRequest, RequestTokenResponse};
use kontiki_runtime::Recursion;

use super::*;

/// Issues numbered tokens that are valid for ten minutes, or fails if the test wants that.
#[derive(Clone, Default)]
struct Numbers {
    n_issued: Arc<std::sync::atomic::AtomicU64>,
    is_away: Arc<std::sync::atomic::AtomicBool>,
}

const LIFE_MS: u64 = 600_000;

impl crate::tokens::Issuer for (Numbers, SharedClock) {
    fn issue(
        &self,
        request: RequestTokenRequest,
    ) -> BoxFuture<'_, Result<RequestTokenResponse, tonic::Status>> {
        assert_eq!(request.expiration_seconds as u64 * 1000, LIFE_MS);
        assert_eq!(
            (request.pod_uid.as_str(), request.service_account.as_str()),
            ("u1", "robot")
        );
        let answer = if self.0.is_away.load(Ordering::SeqCst) {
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

#[tokio::test(start_paused = true)]
async fn a_token_is_renewed_while_its_pod_lives_also_by_the_next_agent() {
    let folder = std::env::temp_dir().join(format!("kontiki-tokens-{}", std::process::id()));
    let mounts = json!([{"name": "v", "mountPath": "/v"}, {"name": "away", "mountPath": "/away"}]);
    let mut spec = one_container(json!({"volumeMounts": [mounts[0]]}));
    spec["spec"]["serviceAccountName"] = "robot".into();
    let source = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": 600}});
    spec["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    let file = folder.join("pods/u1/volumes/v/token");
    let token = || std::fs::read_to_string(&file).unwrap_or_default();
    rig.pass(SECOND).await;
    assert_eq!(token(), "", "nobody to ask");
    assert!(rig.fake.running("kontiki_main").is_none());

    let numbers = Numbers::default();
    rig.node
        .tokens
        .connected((numbers.clone(), Arc::clone(&rig.node.clock)));
    rig.pass(6 * SECOND).await;
    assert_eq!(token(), "t1");
    assert!(rig.fake.running("kontiki_main").is_some());
    rig.pass(460 * SECOND).await;
    assert_eq!(token(), "t1");
    numbers.is_away.store(true, Ordering::SeqCst);
    rig.pass(30 * SECOND).await;
    assert_eq!(token(), "t1", "still good");
    numbers.is_away.store(false, Ordering::SeqCst);
    rig.pass(35 * SECOND).await;
    assert_eq!(token(), "t2");

    rig.worker.abort();
    rig.node.tokens.forget("u1");
    // A driver that is away holds no token up.
    let volume = json!({"name": "away", "csi": {"driver": "away.kontiki.io"}});
    let volumes = rig.pod["spec"]["volumes"].as_array_mut();
    volumes.unwrap().push(volume);
    rig.pod["spec"]["containers"][0]["volumeMounts"] = mounts;
    rig.worker = hire(&rig.node, &rig.mailbox, &rig.pod);
    rig.pass(SECOND).await;
    assert_eq!(token(), "t3");
    assert_eq!(rig.count("start kontiki_main"), 1);
    rig.delete(0);
    rig.pass(SECOND).await;
    assert!(!file.exists());
    std::fs::remove_dir_all(&folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_rotation_replaces_a_token_long_before_it_expires() {
    let folder = std::env::temp_dir().join(format!("kontiki-rotation-{}", std::process::id()));
    let mut spec = one_container(json!({"volumeMounts": [{"name": "v", "mountPath": "/v"}]}));
    spec["spec"]["serviceAccountName"] = "robot".into();
    let source = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": 600}});
    spec["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": [source]}}]);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    let token = || std::fs::read_to_string(folder.join("pods/u1/volumes/v/token")).unwrap();
    let issuer = (Numbers::default(), Arc::clone(&rig.node.clock));
    rig.node.tokens.connected(issuer);
    rig.pass(6 * SECOND).await;
    assert_eq!(token(), "t1");

    let pods = crate::pods::Pods::new(Arc::clone(&rig.node));
    let tls = crate::Identity::from(crate::TlsConfig {
        ca_pem: "".into(),
        cert_pem: "".into(),
        key_pem: "".into(),
        server_name: String::new(),
    });
    for _ in 0..2 {
        crate::tokens::follow_authorities(&rig.node, &pods, &tls, "rotated".into());
        rig.mailbox.config();
        rig.pass(SECOND).await;
        assert_eq!(token(), "t2");
        assert_eq!(*tls.published().borrow(), "rotated");
    }
    rig.delete(0);
    rig.pass(SECOND).await;
    std::fs::remove_dir_all(&folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_end_is_told_when_devices_are_free_whatever_volumes_do() {
    let folder = std::env::temp_dir().join(format!("kontiki-ends-{}", std::process::id()));
    let devices = folder.join("pods/u1/devices.json");
    let volume = folder.join("kubelet/pods/u1/volumes/kubernetes.io~csi/v/kontiki.json");
    let share = json!({
        "entry": "gpu", "driver": "away.kontiki.io", "namespace": "default", "name": "gpu",
        "uid": "c1", "devices": [],
    });
    let note = json!({"driver": "away.kontiki.io", "handle": "v", "staged": null});
    for (path, text) in [(&devices, json!([share])), (&volume, note)] {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text.to_string()).unwrap();
    }
    let mut spec = one_container(json!({}));
    spec["spec"]["restartPolicy"] = "Never".into();
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    rig.pass(SECOND).await;
    rig.fake.finish("kontiki_main", 0);
    rig.pass(SECOND).await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.condition("Ready"), "False", "requests go elsewhere");
    std::fs::remove_file(&devices).unwrap();
    rig.pass(3 * SECOND).await;
    assert_eq!(rig.phase(), "Succeeded");
    assert!(volume.exists(), "its driver is still away");
    rig.worker.abort();
    std::fs::remove_dir_all(&folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn mounts_are_read_only_to_the_bottom_where_the_pods_runtime_can() {
    let folder = std::env::temp_dir().join(format!("kontiki-recursion-{}", std::process::id()));
    let mounts = ["Enabled", "IfPossible", "Disabled"].map(|mode| {
        let path = format!("/{mode}");
        json!({"name": "v", "mountPath": path, "readOnly": true, "recursiveReadOnly": mode})
    });
    let mut spec = one_container(json!({"volumeMounts": mounts}));
    spec["spec"]["volumes"] = json!([{"name": "v", "hostPath": {"path": "/"}}]);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    rig.fake.set_recursive_read_only(&["another"]);
    rig.pass(SECOND).await;
    let told = rig.status().container_statuses.unwrap().remove(0);
    let waiting = told.state.unwrap().waiting.unwrap();
    let reason = waiting.reason.as_deref();
    assert_eq!(reason, Some("CreateContainerConfigError"));
    let message = waiting.message.unwrap();
    assert!(
        message.ends_with("not supported by the runtime"),
        "{message}"
    );

    rig.fake.set_recursive_read_only(&["", "another"]);
    rig.pass(6 * SECOND).await;
    let made = rig.fake.spec("kontiki_main").unwrap().mounts;
    let modes: Vec<Recursion> = made.iter().take(3).map(|mount| mount.recursion).collect();
    let asked = [
        Recursion::Enabled,
        Recursion::IfPossible,
        Recursion::Disabled,
    ];
    assert_eq!(modes, asked);
    let told = rig.status().container_statuses.unwrap().remove(0);
    let told = told.volume_mounts.unwrap().into_iter();
    let told: Vec<String> = told.filter_map(|it| it.recursive_read_only).collect();
    assert_eq!(told, ["Enabled", "Enabled", "Disabled"]);
    rig.delete(0);
    rig.pass(SECOND).await;
    let _ = std::fs::remove_dir_all(folder);
}

#[tokio::test(start_paused = true)]
async fn a_debugging_container_leaves_a_termination_message_like_others() {
    let folder = std::env::temp_dir().join(format!("kontiki-words-{}", std::process::id()));
    let mut spec = one_container(json!({}));
    spec["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "img:1"}]);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    rig.pass(SECOND).await;
    std::fs::write(folder.join("pods/u1/containers/debug/0"), "found it").unwrap();
    assert!(rig.fake.finish("kontiki_debug", 0));
    rig.pass(SECOND).await;
    let told = rig.status().ephemeral_container_statuses.unwrap().remove(0);
    let ended = told.state.unwrap().terminated.unwrap();
    assert_eq!(ended.message.as_deref(), Some("found it"));
    rig.delete(0);
    rig.pass(SECOND).await;
    let _ = std::fs::remove_dir_all(folder);
}

/// Gives a node a ConfigMap of the pod's namespace, or takes it away.
fn set_config(rig: &Rig, name: &str, data: Option<Value>) {
    let object = data.map(|data| json!({"metadata": {"name": name}, "data": data}));
    let change = kontiki_proto::node::AssignmentChange {
        resource: crate::mirror::resource::CONFIG_MAPS.into(),
        namespace: "default".into(),
        name: name.into(),
        object_json: object.map_or_else(String::new, |it| it.to_string()).into(),
        ..Default::default()
    };
    rig.node.mirror.apply(false, vec![change]);
    rig.mailbox.config();
}

#[tokio::test(start_paused = true)]
async fn a_pod_waits_only_for_volumes_that_it_mounts() {
    let folder = std::env::temp_dir().join(format!("kontiki-unused-{}", std::process::id()));
    let mut spec = one_container(json!({}));
    spec["spec"]["volumes"] = json!([{"name": "v", "configMap": {"name": "missing"}}]);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    rig.pass(SECOND).await;
    assert_eq!(rig.phase(), "Running");
    assert_eq!(rig.messages("FailedMount"), [] as [&str; 0]);

    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    rig.pod["spec"]["ephemeralContainers"] =
        json!([{"name": "shell", "image": "img:1", "volumeMounts": mounts}]);
    let pod = serde_json::from_value(rig.pod.clone()).unwrap();
    rig.mailbox.pod(Arc::new(pod));
    rig.pass(SECOND).await;
    assert!(rig.fake.running("kontiki_shell").is_none());
    let why = "MountVolume.SetUp failed for volume \"v\" : configmap \"missing\" not found";
    assert_eq!(rig.messages("FailedMount"), [why]);
    set_config(&rig, "missing", Some(json!({"key": "here"})));
    rig.pass(6 * SECOND).await;
    assert!(rig.fake.running("kontiki_shell").is_some());
    let file = folder.join("pods/u1/volumes/v/key");
    assert_eq!(std::fs::read_to_string(file).unwrap(), "here");
    rig.delete(0);
    rig.pass(SECOND).await;
    let _ = std::fs::remove_dir_all(folder);
}

#[tokio::test(start_paused = true)]
async fn a_volume_that_lost_its_source_keeps_no_other_from_being_updated() {
    let folder = std::env::temp_dir().join(format!("kontiki-lost-{}", std::process::id()));
    let names = ["first", "second"];
    let mounts = names.map(|name| json!({"name": name, "mountPath": format!("/{name}")}));
    let mut spec = one_container(json!({"volumeMounts": mounts}));
    let volumes = names.map(|name| json!({"name": name, "configMap": {"name": name}}));
    spec["spec"]["volumes"] = json!(volumes);
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    let show =
        |rig: &Rig, name: &str, text: &str| set_config(rig, name, Some(json!({"key": text})));
    names.iter().for_each(|name| show(&rig, name, "old"));
    rig.pass(6 * SECOND).await;
    assert_eq!(rig.phase(), "Running");

    set_config(&rig, "first", None);
    show(&rig, "second", "new");
    rig.pass(SECOND).await;
    let shown = names.map(|name| folder.join("pods/u1/volumes").join(name).join("key"));
    let shown = shown.map(|file| std::fs::read_to_string(file).unwrap());
    assert_eq!(shown, ["old", "new"]);
    rig.delete(0);
    rig.pass(SECOND).await;
    let _ = std::fs::remove_dir_all(folder);
}

#[tokio::test(start_paused = true)]
async fn a_volumes_image_that_cannot_be_pulled_is_shown_like_a_containers() {
    let folder = std::env::temp_dir().join(format!("kontiki-images-{}", std::process::id()));
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    let spec = pod(json!({
        "containers": [
            {"name": "main", "image": "img:1", "volumeMounts": mounts},
            {"name": "other", "image": "img:1"},
        ],
        "volumes": [{"name": "v", "image": {"reference": "data:1"}}],
    }));
    let mut rig = Rig::over(spec, Some(folder.clone())).await;
    rig.fake.set_absent("data:1", true);
    let why = |rig: &Rig| {
        let told = rig.status().container_statuses.unwrap().remove(0);
        told.state
            .unwrap()
            .waiting
            .and_then(|waiting| waiting.reason)
    };
    rig.pass(Duration::from_millis(500)).await;
    assert_eq!(why(&rig).as_deref(), Some("ErrImagePull"));
    assert!(rig.fake.running("kontiki_other").is_some());
    rig.pass(3 * SECOND).await;
    assert_eq!(why(&rig).as_deref(), Some("ImagePullBackOff"));
    rig.fake.set_absent("data:1", false);
    rig.pass(12 * SECOND).await;
    assert_eq!(why(&rig), None);
    let images = rig.fake.spec("kontiki_main").unwrap().images;
    assert_eq!((images.len(), images[0].target.as_str()), (1, "/v"));
    rig.delete(0);
    rig.pass(SECOND).await;
    let _ = std::fs::remove_dir_all(folder);
}
