//! Helpers for the certificate tests: joining nodes and gateways, and sending requests with their
//! credentials.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_config::{AgentConfig, JoinConfig};
use kontiki_pki::CertKeyPair;
use kontiki_tests::{KillOnDrop, LocalCluster, eventually, free_address, kontiki_binary};

/// The administrator's credentials from the cluster's current kubeconfig.
pub fn admin(cluster: &LocalCluster) -> ClientConfig {
    kubeconfig::read(&cluster.kubeconfig()).unwrap()
}

/// The status code and the body of a GET; `None` if the connection fails.
pub async fn get(access: &ClientConfig, path: &str) -> Option<(u16, String)> {
    let response = Client::new(access.clone()).unwrap().get(path).await.ok()?;
    Some((response.code, String::from_utf8_lossy(&response.body).into()))
}

pub async fn is_accepted(access: &ClientConfig) -> bool {
    get(access, "/api").await.is_some_and(|(code, _)| code == 200)
}

/// Asserts that a request is rejected with 401, and that the message contains `cause`.
pub async fn assert_unauthorized(access: &ClientConfig, cause: &str) {
    let response = eventually("the server responds", || get(access, "/api")).await;
    assert!(response.0 == 401 && response.1.contains(cause), "{response:?}");
}

/// Joins a new machine as a node, without starting an agent.
pub async fn join_node(
    cluster: &LocalCluster,
    name: &str,
    token: &str,
) -> anyhow::Result<ClientConfig> {
    let dir = tempfile::tempdir()?;
    let admin = admin(cluster);
    let config = AgentConfig {
        node_name: name.into(),
        data_dir: dir.path().into(),
        ..AgentConfig::default()
    };
    let join =
        JoinConfig { endpoint: admin.endpoint().into(), token: token.into(), token_file: None };
    kontiki_join::node(&config, &join).await?;
    let identity = CertKeyPair::load(&dir.path().join("pki"), "node")?;
    Ok(ClientConfig { identity, ..admin })
}

/// A gateway called `east` that reads its join token from a file, and can be restarted.
pub struct GatewayMachine {
    pub dir: PathBuf,
    /// The administrator's access through this gateway.
    pub access: ClientConfig,
    replica: String,
    process: Option<KillOnDrop>,
}

impl GatewayMachine {
    pub async fn join(cluster: &LocalCluster) -> Self {
        let admin = admin(cluster);
        let mut gateway = Self {
            dir: cluster.scratch().join("east"),
            replica: admin.endpoint().into(),
            access: ClientConfig { server: format!("https://{}", free_address()), ..admin },
            process: None,
        };
        std::fs::create_dir(&gateway.dir).unwrap();
        gateway.write_new_token(cluster);
        gateway.restart(&[]);
        gateway.wait_until_serving().await;
        gateway
    }

    pub fn write_new_token(&self, cluster: &LocalCluster) {
        let token = cluster.join_token("gateway");
        kontiki_io::files::write_private(&self.dir.join("token"), token.as_bytes()).unwrap();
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
            .current_dir(&self.dir)
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(self.dir.join("log")).unwrap())
            .spawn();
        self.process = Some(KillOnDrop(child.unwrap()));
    }

    pub async fn wait_until_serving(&self) {
        eventually("the gateway serves", || async {
            is_accepted(&self.access).await.then_some(())
        })
        .await;
    }

    pub async fn wait_for_log(&self, text: &str) {
        eventually(text, || async {
            let log = std::fs::read_to_string(self.dir.join("log")).ok()?;
            log.contains(text).then_some(())
        })
        .await;
    }
}
