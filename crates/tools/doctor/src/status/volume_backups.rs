//! The field `volumeBackups` of `kontiki status --json`: the claims whose backups need attention.

use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_volume::backups;
use serde::Serialize;

/// The timeout is short, so that a cluster in trouble does not delay the rest of the status.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default, Serialize)]
pub struct VolumeBackupStatus {
    problems: Vec<Problem>,
    /// Why the claims could not be read.
    error: Option<String>,
}

#[derive(Serialize)]
struct Problem {
    claim: String,
    message: String,
}

impl VolumeBackupStatus {
    pub async fn get(client_config: &ClientConfig, has_leader: bool) -> Self {
        match read(client_config, has_leader).await {
            Ok(problems) => Self { problems, error: None },
            Err(error) => Self { problems: Vec::new(), error: Some(format!("{error:#}")) },
        }
    }
}

async fn read(client_config: &ClientConfig, has_leader: bool) -> Result<Vec<Problem>> {
    anyhow::ensure!(has_leader, "the cluster has no leader");
    let client = ApiClient::new(client_config)?;
    let statuses = tokio::time::timeout(REQUEST_TIMEOUT, backups::statuses(&client)).await;
    let problems = (statuses.context("the replica does not respond")??.into_iter())
        .filter_map(|it| Some(Problem { message: backups::problem(&it)?, claim: it.claim }));
    Ok(problems.collect())
}
