//! Encryption at rest: no file holds a Secret in plaintext, during a key rotation with writes and
//! kills, on a replica that joins, or in a restored snapshot.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_tests::{
    KillOnDrop, LocalCluster, eventually, eventually_within, free_address, kontiki_binary,
};
use serde_json::{Value, json};

const PATH: &str = "/api/v1/namespaces/default/secrets";

/// A secret value that no file may contain. It is random, so that compression cannot hide it.
struct Canary(String);

impl Canary {
    fn new() -> Self {
        let random = || format!("{:016x}", SystemRandom.bits());
        Self(format!("canary{}{}", random(), random()))
    }

    fn encoded(&self) -> String {
        STANDARD.encode(&self.0)
    }

    fn secret(&self, name: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name },
            "data": { "password": self.encoded() },
        })
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        // Ignore the last base64 group, which depends on the bytes that follow.
        let encoded = self.encoded();
        [self.0.as_bytes(), &encoded.as_bytes()[..encoded.len() - 4]]
            .iter()
            .any(|canary| bytes.windows(canary.len()).any(|window| window == *canary))
    }

    /// The files under `dir` that contain the canary.
    fn find_in(&self, dir: &Path) -> Vec<PathBuf> {
        let Ok(entries) = std::fs::read_dir(dir) else {
            return Vec::new();
        };
        let paths = entries.flatten().map(|entry| entry.path());
        paths
            .flat_map(|path| {
                if path.is_dir() {
                    self.find_in(&path)
                } else {
                    // The database may delete a file before it is read.
                    let leaks = std::fs::read(&path).is_ok_and(|bytes| self.is_in(&bytes));
                    if leaks { vec![path] } else { Vec::new() }
                }
            })
            .collect()
    }
}

fn encryption(cluster: &LocalCluster) -> Option<Vec<Value>> {
    let output = cluster.kontiki(&["encryption", "status", "--json"]);
    let status: Value = serde_json::from_slice(&output.stdout).ok()?;
    status["replicas"].as_array().cloned()
}

/// Waits until all replicas have finished `rotation`, and returns their key ids.
async fn settled(cluster: &LocalCluster, replica_count: usize, rotation: u64) -> Vec<String> {
    eventually("every replica has settled", || async {
        let replicas = encryption(cluster)?;
        let done = |replica: &&Value| {
            replica["settled"] == true
                && replica["rotation"].as_u64() >= Some(rotation)
                && replica["keys"].as_array().is_some_and(|keys| keys.len() == 1)
        };
        let keys: Vec<_> = replicas
            .iter()
            .filter(done)
            .filter_map(|r| Some(r["keys"][0]["id"].as_str()?.to_owned()))
            .collect();
        (keys.len() == replica_count).then_some(keys)
    })
    .await
}

async fn can_read(client: &Client, name: &str, canary: &Canary) -> bool {
    let Ok(response) = client.get(&format!("{PATH}/{name}")).await else {
        return false;
    };
    response.code == 200
        && response
            .json()
            .is_ok_and(|secret| secret["data"]["password"] == canary.encoded().as_str())
}

/// Creates Secrets until stopped, and reconnects after each failure.
async fn write(
    client: Client,
    canary: Arc<Canary>,
    written: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
) {
    while !stop.load(Ordering::Relaxed) {
        let Ok(mut connection) = client.connect().await else {
            tokio::task::yield_now().await;
            continue;
        };
        while !stop.load(Ordering::Relaxed) {
            let name = format!("written-{}", written.load(Ordering::Relaxed));
            let body = Bytes::from(canary.secret(&name).to_string());
            match connection.send("POST", PATH, body).await {
                // 409 means that an earlier attempt succeeded but its response was lost.
                Ok(response) if matches!(response.code, 201 | 409) => {
                    written.fetch_add(1, Ordering::Relaxed);
                }
                Ok(_) => {}
                Err(_) => break,
            }
        }
    }
}

async fn more_writes(written: &AtomicU64) {
    let before = written.load(Ordering::Relaxed);
    eventually("more writes are acknowledged", || async {
        (written.load(Ordering::Relaxed) >= before + 20).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_stay_encrypted_through_key_rotation_and_kills() {
    let cluster = LocalCluster::up(3, 0);
    let canary = Arc::new(Canary::new());
    let written = Arc::new(AtomicU64::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let writing = write(cluster.client(), canary.clone(), written.clone(), stop.clone());
    let writing = spawn(TaskKind::Command, writing);
    more_writes(&written).await;
    // From here on, only the history has this Secret.
    eventually("the cluster keeps a history", || async {
        cluster.kontiki(&["history"]).status.success().then_some(())
    })
    .await;
    let kubectl = cluster.kubectl();
    let deleted = canary.secret("deleted").to_string();
    kubectl.apply(&deleted).await.unwrap();
    kubectl.run(&["delete", "secret", "deleted"]).await.unwrap();
    let before = settled(&cluster, 3, 0).await;

    let rotating = Command::new(kontiki_binary())
        .args(["encryption", "rotate"])
        .env("KUBECONFIG", cluster.kubeconfig())
        .stdout(Stdio::piped())
        .spawn();
    let mut rotating = KillOnDrop(rotating.unwrap());
    eventually("the rotation has started", || async {
        let output = cluster.kontiki(&["encryption", "status", "--json"]);
        let status: Value = serde_json::from_slice(&output.stdout).ok()?;
        (status["rotation"] == 1).then_some(())
    })
    .await;
    let victim = cluster.leader().await % 3 + 1;
    cluster.kill_server(victim).await;
    more_writes(&written).await;
    cluster.restart_stopped();
    more_writes(&written).await;
    let done = tokio::task::spawn_blocking(move || rotating.0.wait().unwrap().success());
    assert!(done.await.unwrap(), "kontiki encryption rotate failed");
    let after = settled(&cluster, 3, 1).await;
    assert!(before.iter().all(|key| !after.contains(key)), "{before:?} {after:?}");
    stop.store(true, Ordering::Relaxed);
    writing.await.unwrap();

    // Restart all replicas, so that they read from disk.
    for server in 1..=3 {
        cluster.kill_server(server).await;
    }
    cluster.restart_stopped();
    let last = format!("written-{}", written.load(Ordering::Relaxed) - 1);
    for server in 1..=3 {
        let client = cluster.client_for(server);
        eventually("the last Secret is read from each replica", || async {
            can_read(&client, &last, &canary).await.then_some(())
        })
        .await;
    }
    cluster.run_ok(&["undo", "secret/deleted", "--dry-run"]);
    let file = cluster.scratch().join("cluster.snapshot");
    cluster.run_ok(&["snapshot", "save", file.to_str().unwrap()]);
    assert_eq!(canary.find_in(cluster.scratch()), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_replica_encrypts_secrets_with_its_own_key() {
    let cluster = LocalCluster::up(1, 0);
    let canary = Canary::new();
    let mut connection = cluster.client().connect().await.unwrap();
    let body = Bytes::from(canary.secret("kept").to_string());
    assert_eq!(connection.send("POST", PATH, body).await.unwrap().code, 201);
    let first = settled(&cluster, 1, 0).await;

    let joined = cluster.scratch().join("joined");
    let server = cluster.join_server(&joined);
    eventually("the new replica reads the Secret", || async {
        let access = kubeconfig::read(&joined.join("kubeconfig")).ok()?;
        let client = Client::new(access).ok()?;
        can_read(&client, "kept", &canary).await.then_some(())
    })
    .await;
    let both = settled(&cluster, 2, 0).await;
    assert!(both.contains(&first[0]) && both[0] != both[1], "{first:?} {both:?}");
    eventually("the new replica records that it is a voter", || async {
        joined.join("had-vote").exists().then_some(())
    })
    .await;
    drop(server);
    assert_eq!(canary.find_in(cluster.scratch()), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_snapshot_decrypts_secrets_only_with_its_keyring() {
    let cluster = LocalCluster::up(1, 0);
    let canary = Canary::new();
    let mut connection = cluster.client().connect().await.unwrap();
    let body = Bytes::from(canary.secret("kept").to_string());
    assert_eq!(connection.send("POST", PATH, body).await.unwrap().code, 201);
    // Validation errors do not reveal the Secret's data.
    for data in [
        json!({ "password": format!("{}!", canary.0) }),
        json!({ "password": { "deep": canary.encoded() } }),
        json!([canary.0]),
        json!({ "in valid": canary.encoded() }),
    ] {
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "wrong" }, "data": data,
        });
        let body = Bytes::from(secret.to_string());
        let response = connection.send("POST", PATH, body).await.unwrap();
        assert!(matches!(response.code, 400 | 422), "{}", response.code);
        assert!(!canary.is_in(&response.body), "{}", String::from_utf8_lossy(&response.body));
    }
    let file = cluster.scratch().join("cluster.snapshot");
    let file = file.to_str().unwrap();
    let restored = cluster.scratch().join("restored");
    cluster.run_ok(&["snapshot", "save", file]);
    cluster.run_ok(&["snapshot", "restore", file, "--to", restored.to_str().unwrap()]);
    assert_eq!(canary.find_in(cluster.scratch()), Vec::<PathBuf>::new());

    let keyring = restored.join("pki").join(kontiki_server::KEYRING_FILE);
    let aside = cluster.scratch().join("keyring-aside");
    std::fs::rename(&keyring, &aside).unwrap();
    let listen = free_address();
    let peer = free_address();
    let args =
        ["--data-dir", restored.to_str().unwrap(), "--listen", &listen, "--peer-listen", &peer];
    let log = cluster.scratch().join("restored.log");
    let mut rejected = KillOnDrop::server(&args, &log);
    let status = tokio::task::spawn_blocking(move || rejected.0.wait().unwrap());
    assert!(!status.await.unwrap().success());
    let stderr = std::fs::read_to_string(&log).unwrap();
    let stderr = stderr.lines().last().unwrap();
    let ring = std::fs::read_to_string(&aside).unwrap();
    let key = ring.lines().find_map(|line| line.strip_prefix("key ")).unwrap();
    let (id, secret) = key.split_once(' ').unwrap();
    assert!(stderr.contains(id) && stderr.contains(keyring.to_str().unwrap()), "{stderr}");
    assert!(!stderr.contains(&secret[..64]), "{stderr}");

    std::fs::rename(&aside, &keyring).unwrap();
    let _server = KillOnDrop::server(&args, &log);
    let mut access = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    access.server = format!("https://{listen}");
    let client = Client::new(access).unwrap();
    eventually_within(
        std::time::Duration::from_secs(60),
        "the restored replica reads it",
        || async { can_read(&client, "kept", &canary).await.then_some(()) },
    )
    .await;
    assert_eq!(canary.find_in(cluster.scratch()), Vec::<PathBuf>::new());
}
