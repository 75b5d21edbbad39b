//! Finds out whether a replica, a node or a gateway serves. Each probe returns a description, or an
//! error that says what is missing.

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::future::join_all;
use k8s_openapi::api::core::v1;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::health::Quorum;
use kontiki_client::typed::{heartbeat_ms, is_node_ready, node_condition};
use kontiki_config::{AgentConfig, GatewayConfig, ServerConfig};

use crate::access;
use crate::machine::RoleConfig as _;

/// A replica is ready when it has a leader and a vote.
pub async fn replica(config: &ServerConfig) -> Result<String> {
    let admin = access::admin(config)?;
    check_readyz(&admin).await?;
    let status = access::status(&admin).await?;
    let own = status
        .members
        .iter()
        .find(|it| it.id == status.replica_id)
        .filter(|it| it.voter)
        .context("the replica has no vote yet")?;
    let name = &own.name;
    let endpoint = &own.api_endpoint;
    Ok(format!("{name} serves at {endpoint}; {}", Quorum::of(&status.members)))
}

pub async fn gateway(config: &GatewayConfig) -> Result<String> {
    let ca_pem = config.ca_pem().ok().context("the gateway has not joined yet")?;
    let endpoint = access::local_endpoint(config.listen);
    check_readyz(&access::client(&endpoint, ca_pem, None)).await?;
    Ok(format!("{} serves at {}", config.name(), config.listen))
}

async fn check_readyz(config: &ClientConfig) -> Result<()> {
    let response = access::with_timeout(ApiClient::new(config)?.get("/readyz")).await;
    // The client's own advice for a loopback address is about `kontiki up`.
    let response =
        response.map_err(|error| anyhow!("the service does not answer: {}", error.root_cause()))?;
    ensure!(response.code == 200, "the service has no contact with a leader yet");
    Ok(())
}

/// Asks the cluster about a node, with the node's own certificate.
pub struct Node<'a> {
    config: &'a AgentConfig,
    /// A Node stays `Ready` for a while after its agent has stopped, so a restarted one has to send
    /// a new heartbeat.
    needs_heartbeat: bool,
    /// The node's latest heartbeat when the cluster first answered. It is not compared with this
    /// machine's clock, which may differ.
    first_heartbeat: Option<u64>,
}

impl<'a> Node<'a> {
    pub fn new(config: &'a AgentConfig, needs_heartbeat: bool) -> Self {
        Self { config, needs_heartbeat, first_heartbeat: None }
    }

    pub async fn check(&mut self) -> Result<String> {
        let path = format!("/api/v1/nodes/{}", self.config.name());
        let read = async |config: &ClientConfig| {
            access::get::<v1::Node>(&ApiClient::new(config)?, &path).await
        };
        // All replicas are asked, because only the leader and the replica with the node's session
        // know its last heartbeat.
        let replicas = access::node(self.config)?;
        let answers = join_all(replicas.iter().map(read)).await;
        match answers.iter().flatten().max_by_key(|node| heartbeat_ms(node)) {
            Some(node) => self.judge(node),
            None => match answers.iter().find_map(|it| it.as_ref().err()) {
                Some(error) => bail!("the node is not registered yet: {}", error.root_cause()),
                None => bail!("no replica is configured"),
            },
        }
    }

    fn judge(&mut self, node: &v1::Node) -> Result<String> {
        let heartbeat = heartbeat_ms(node);
        let first = *self.first_heartbeat.get_or_insert(heartbeat);
        if !is_node_ready(node) {
            let message = node_condition(node, "Ready").map_or("", |it| it.message.or_empty());
            bail!("the node is not ready: {message}");
        }
        if self.needs_heartbeat && heartbeat <= first {
            bail!("the node has not sent a heartbeat since its restart");
        }
        Ok(format!("{} is ready", self.config.name()))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_client::typed::Decode as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn restarted_node_needs_a_new_heartbeat() {
        let node = |status: &str, second: u8| {
            let time = format!("2026-01-01T00:00:0{second}Z");
            let ready = json!({"type": "Ready", "status": status, "lastHeartbeatTime": time, "message": "why"});
            v1::Node::decode(&json!({"status": {"conditions": [ready]}})).unwrap()
        };
        let config = AgentConfig::default();
        assert!(Node::new(&config, false).judge(&node("True", 1)).is_ok());
        let mut restarted = Node::new(&config, true);
        assert!(restarted.judge(&node("True", 1)).is_err());
        assert!(restarted.judge(&node("True", 1)).is_err());
        let error = restarted.judge(&node("False", 2)).unwrap_err();
        assert!(error.to_string().ends_with("why"), "{error}");
        assert!(restarted.judge(&node("True", 3)).is_ok());
    }
}
