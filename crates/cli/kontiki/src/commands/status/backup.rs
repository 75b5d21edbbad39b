//! The backups in the output of `kontiki status`.

use anyhow::Result;
use kontiki_apimachinery::time::{human_since, rfc3339};
use kontiki_client::config::ClientConfig;
use kontiki_client::grpc;
use kontiki_io::style::Style;
use kontiki_proto::cluster::{GetBackupStatusRequest, GetBackupStatusResponse};
use serde_json::{Value, json};
use tonic::Code;

/// The state of a cluster's scheduled backups; `None` if it has never attempted one.
pub struct BackupStatus(pub Option<GetBackupStatusResponse>);

impl BackupStatus {
    pub async fn get(client_config: &ClientConfig) -> Result<Self> {
        let mut backups = grpc::backups(client_config).await?;
        match backups.get_backup_status(GetBackupStatusRequest {}).await {
            Ok(response) => Ok(Self(
                Some(response.into_inner()).filter(|it| it.interval_s > 0),
            )),
            // The replica's version has no scheduled backups.
            Err(status) if status.code() == Code::Unimplemented => Ok(Self(None)),
            Err(status) => Err(grpc::status_error(status)),
        }
    }

    /// The value of the field `backup`.
    pub fn to_json(&self) -> Value {
        let Some(status) = &self.0 else {
            return Value::Null;
        };
        let age_s = |unix_ms| status.now_unix_ms.saturating_sub(unix_ms) / 1000;
        let last = status.last.as_ref().map(|last| {
            json!({"time": rfc3339(last.unix_ms), "ageSeconds": age_s(last.unix_ms),
                "replica": last.replica, "location": last.location, "sizeBytes": last.size_bytes})
        });
        let error = status.failure.as_ref().map(|failure| {
            json!({"time": rfc3339(failure.unix_ms), "ageSeconds": age_s(failure.unix_ms),
                "replica": failure.replica, "message": failure.message})
        });
        json!({"intervalSeconds": status.interval_s, "last": last, "lastError": error})
    }

    /// Prints the age of the last backup, and the last failure if there is one.
    pub fn print(&self) {
        let Some(status) = &self.0 else {
            return println!("no scheduled backups");
        };
        let age = |unix_ms: u64| human_since(unix_ms.min(status.now_unix_ms), status.now_unix_ms);
        match &status.last {
            Some(last) => {
                let (age, replica) = (age(last.unix_ms), &last.replica);
                let location = &last.location;
                println_styled!(format!("last backup {age} ago, by {replica}: {location}"));
            }
            None => println!("no backup has been completed yet"),
        }
        if let Some(failure) = &status.failure {
            let (age, replica) = (age(failure.unix_ms), &failure.replica);
            let line = format!("backup failed {age} ago, on {replica}: {}", failure.message);
            println_styled!(Style::Bad.of(line));
        }
    }
}
