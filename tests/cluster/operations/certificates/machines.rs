//! Joins of nodes and gateways, and requests in their names, for the tests of certificates.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use kontiki::config::{AgentConfig, JoinConfig};
use kontiki::https::Client;
use kontiki::kubeconfig::{self, Access};
use kontiki::pki::Pair;
use kontiki_tests::{KilledAtEnd, LocalCluster, eventually, free_address, kontiki_binary};
use serde_json::Value;

/// The administrator's access, as the cluster's kubeconfig has it now.
pub fn admin(cluster: &LocalCluster) -> Access {
    kubeconfig::read(&cluster.kubeconfig()).unwrap()
}

/// The status code and the body of a GET; `None` if the connection fails.
pub async fn get(access: &Access, path: &str) -> Option<(u16, String)> {
    let answer = Client::new(access.clone()).unwrap().get(path).await.ok()?;
    Some((answer.code, String::from_utf8_lossy(&answer.body).into()))
}

pub async fn is_accepted(access: &Access) -> bool {
    get(access, "/api")
        .await
        .is_some_and(|(code, _)| code == 200)
}

/// Asserts that a request is refused as unauthenticated, and that the message contains `cause`.
pub async fn assert_refused(access: &Access, cause: &str) {
    let answer = eventually("an answer", || get(access, "/api")).await;
    assert!(answer.0 == 401 && answer.1.contains(cause), "{answer:?}");
}

pub fn join_token(cluster: &LocalCluster, role: &str) -> String {
    let created = cluster.must(&["token", "create", "--role", role, "--json"]);
    let created: Value = serde_json::from_str(&created).unwrap();
    created["token"].as_str().unwrap().to_owned()
}

/// Joins a new machine as a node, without starting an agent.
pub async fn join_node(cluster: &LocalCluster, name: &str, token: &str) -> anyhow::Result<Access> {
    let (folder, admin) = (tempfile::tempdir()?, admin(cluster));
    let config = AgentConfig {
        node_name: name.into(),
        data_dir: folder.path().into(),
        ..AgentConfig::default()
    };
    let join = JoinConfig {
        endpoint: admin.endpoint().into(),
        token: token.into(),
        token_file: None,
    };
    kontiki::join::node(&config, &join).await?;
    let identity = Pair::load(&folder.path().join("pki"), "node")?;
    Ok(Access { identity, ..admin })
}

/// A gateway called `east` that reads its join token from a file, and can be restarted.
pub struct GatewayMachine {
    pub folder: PathBuf,
    /// The administrator's access through this gateway.
    pub access: Access,
    replica: String,
    process: Option<KilledAtEnd>,
}

impl GatewayMachine {
    pub async fn join(cluster: &LocalCluster) -> Self {
        let admin = admin(cluster);
        let mut gateway = Self {
            folder: cluster.scratch().join("east"),
            replica: admin.endpoint().into(),
            access: Access {
                server: format!("https://{}", free_address()),
                ..admin
            },
            process: None,
        };
        std::fs::create_dir(&gateway.folder).unwrap();
        gateway.give_new_token(cluster);
        gateway.restart(&[]);
        gateway.serves().await;
        gateway
    }

    pub fn give_new_token(&self, cluster: &LocalCluster) {
        let token = join_token(cluster, "gateway");
        kontiki::files::write_private(&self.folder.join("token"), token.as_bytes()).unwrap();
    }

    pub fn stop(&mut self) {
        self.process = None;
    }

    pub fn restart(&mut self, args: &[&str]) {
        self.stop();
        let child = Command::new(kontiki_binary())
            .args(["gateway", "--name", "east", "--join", &self.replica])
            .args(["--listen", self.access.endpoint()])
            .args(["--data-dir", ".", "--token-file", "token"])
            .args(args)
            .current_dir(&self.folder)
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(self.folder.join("log")).unwrap())
            .spawn();
        self.process = Some(KilledAtEnd(child.unwrap()));
    }

    pub async fn serves(&self) {
        eventually("the gateway serves", || async {
            is_accepted(&self.access).await.then_some(())
        })
        .await;
    }

    pub async fn logs(&self, text: &str) {
        eventually(text, || async {
            let log = std::fs::read_to_string(self.folder.join("log")).ok()?;
            log.contains(text).then_some(())
        })
        .await;
    }
}
