//! Switches a long-running command to another replica whenever the current one stops serving.
//!
//! The kubeconfig is read only once: a user who switches contexts meanwhile must not be moved to
//! another cluster.

use std::time::Duration;

use anyhow::Result;
use http::Request;
use http::header::AUTHORIZATION;
use kontiki_failover::{Failure, NoReplica, ReplicaPicker};

use crate::config::ClientConfig;
use crate::grpc;

/// The pause before the replicas are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The pause between attempts while no replica is serving.
const OUTAGE_DELAY: Duration = Duration::from_secs(1);

impl ClientConfig {
    /// Returns a copy with the current token of the credential plugin, if there is one. gRPC
    /// clients need this, because they do not run the plugin themselves.
    pub async fn refreshed(&self) -> Result<Self> {
        let mut config = self.clone();
        let request = self.authorize(Request::new(String::new())).await?;
        if let Some(header) = request.headers().get(AUTHORIZATION) {
            config.token = header.to_str()?.strip_prefix("Bearer ").map(str::to_owned);
        }
        Ok(config)
    }
}

/// Calls `switch` whenever the client should drop its connections and use other settings. Never
/// returns.
pub async fn follow_replicas(config: ClientConfig, mut switch: impl FnMut(ClientConfig)) {
    // A URL with a path points to a reverse proxy, which hides the replicas.
    if !config.base_path().is_empty() {
        return std::future::pending().await;
    }
    let mut current = config.endpoint().to_owned();
    let mut picker = ReplicaPicker::new(vec![current.clone()]);
    // Connections to a replica that went silent may hang, even if its address leads to another
    // replica now.
    let mut may_hang = false;
    loop {
        let token = config.refreshed().await.ok().and_then(|it| it.token);
        let bearer = token.and_then(|token| format!("Bearer {token}").parse().ok());
        picker = picker.with_authorization(bearer);
        let dial = |endpoint| grpc::channel_to(&config, endpoint);
        match picker.connect(dial).await {
            Ok(mut connection) => {
                if may_hang || connection.endpoint != current {
                    current.clone_from(&connection.endpoint);
                    switch(config.at(&current));
                }
                let failure = picker.follow(&mut connection).await;
                may_hang = matches!(failure, Failure::Unreachable(_));
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(no_replica) => {
                if let Some(endpoint) = other_responding_replica(&no_replica, &current) {
                    endpoint.clone_into(&mut current);
                    switch(config.at(&current));
                }
                tokio::time::sleep(OUTAGE_DELAY).await;
            }
        }
    }
}

/// Another replica that responds, if the current one does not. Even without a quorum, such a
/// replica can report what is wrong.
fn other_responding_replica<'a>(
    NoReplica(failures): &'a NoReplica,
    current: &str,
) -> Option<&'a str> {
    let (endpoint, _) = failures
        .iter()
        .filter(|(_, failure)| matches!(failure, Failure::NotServing(_)))
        .min_by_key(|(endpoint, _)| endpoint != current)?;
    (endpoint != current).then_some(endpoint.as_str())
}
