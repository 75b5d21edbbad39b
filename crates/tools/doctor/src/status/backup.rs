//! The backups in the output of `kontiki status`.

use anyhow::Result;
use kontiki_apimachinery::time::human_since;
use kontiki_client::config::ClientConfig;
use kontiki_client::grpc;
use kontiki_client::health;
use kontiki_io::style::Style;
use kontiki_proto::cluster::{GetBackupStatusRequest, GetBackupStatusResponse};
use serde_json::Value;

/// The state of a cluster's scheduled backups; `None` if it has never attempted one.
pub struct BackupStatus(pub Option<GetBackupStatusResponse>);

impl BackupStatus {
    pub async fn get(client_config: &ClientConfig) -> Result<Self> {
        let mut backups = grpc::backups(client_config).await?;
        let outcome = backups.get_backup_status(GetBackupStatusRequest {}).await;
        health::scheduled_backups(outcome).map(Self).map_err(grpc::status_error)
    }

    /// The value of the field `backup`.
    pub fn to_json(&self) -> Value {
        self.0.as_ref().map_or(Value::Null, health::backup_json)
    }

    /// Prints the age of the last backup.
    pub fn print(&self) {
        let Some(status) = &self.0 else {
            println!("no scheduled backups");
            return;
        };
        match &status.last {
            Some(last) => {
                let age = age(status, last.unix_ms);
                let replica = &last.replica;
                println_styled!(format!("last backup {age} ago, by {replica}: {}", last.location));
            }
            None => println!("no backup has been completed yet"),
        }
    }

    /// Prints the last failure, if there is one.
    pub fn print_failure(&self) {
        if let Some(status) = &self.0
            && let Some(failure) = &status.failure
        {
            let age = age(status, failure.unix_ms);
            let replica = &failure.replica;
            let line = format!("backup failed {age} ago, on {replica}: {}", failure.message);
            println_styled!(Style::Bad.of(line));
        }
    }
}

fn age(status: &GetBackupStatusResponse, unix_ms: u64) -> String {
    human_since(unix_ms.min(status.now_unix_ms), status.now_unix_ms)
}
