//! `kontiki encryption`: shows and rotates the keys with which replicas encrypt objects on disk.

use std::time::Duration;

use anyhow::{Result, bail};
use clap::Subcommand;
use kontiki_base::retry::Policy;
use kontiki_client::grpc::{self, Cluster};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output::{self, Progress};
use kontiki_proto::cluster::{
    GetEncryptionRequest, GetEncryptionResponse, ReplicaEncryption, RotateEncryptionKeysRequest,
};
use serde_json::{Value, json};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show each replica's keys, and how many objects and log entries each key encrypts
    Status {
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Encrypt everything with new keys and delete the old ones
    Rotate {
        /// Seconds to wait until all replicas are done. The rotation continues even if the command
        /// stops waiting
        #[arg(long, default_value_t = 300)]
        wait: u64,
    },
}

pub async fn run(args: Args) -> Result<()> {
    let mut cluster = args.kubeconfig.cluster_client().await?;
    match args.action {
        Action::Status { format } if format.is_document() => {
            format.print(&to_json(&status(&mut cluster).await?))?
        }
        Action::Status { .. } => print(&status(&mut cluster).await?),
        Action::Rotate { wait } => rotate(&mut cluster, Duration::from_secs(wait)).await?,
    }
    Ok(())
}

async fn status(cluster: &mut Cluster) -> Result<GetEncryptionResponse> {
    grpc::call(cluster.get_encryption(GetEncryptionRequest {})).await
}

async fn rotate(cluster: &mut Cluster, wait: Duration) -> Result<()> {
    let mut progress = Progress::default();
    progress.begin("rotating");
    let response = cluster.rotate_encryption_keys(RotateEncryptionKeysRequest {});
    let rotation = grpc::call(response).await?.rotation;
    let mut pending = Vec::new();
    let mut attempts = Policy::within(wait, POLL_INTERVAL).start();
    while attempts.next().await {
        // Errors are retried, because the replica may be restarting.
        pending = match status(cluster).await {
            Ok(status) => status
                .replicas
                .iter()
                .filter_map(|replica| pending_reason(replica, rotation))
                .collect(),
            Err(error) => vec![error.to_string()],
        };
        if pending.is_empty() {
            progress.end(&format!("rotation {rotation} is done on all replicas"));
            return Ok(());
        }
    }
    bail!(
        "rotation {rotation} is still in progress: {}. Check it with `kontiki encryption status`.",
        pending.join(", ")
    )
}

/// Why a replica has not finished a rotation; `None` if it has.
fn pending_reason(replica: &ReplicaEncryption, rotation: u64) -> Option<String> {
    let id = replica.replica_id;
    match (replica.error.as_str(), replica.rotation >= rotation) {
        ("", true) if replica.settled => None,
        ("", _) => Some(format!("replica {id} is still re-encrypting")),
        (error, _) => Some(format!("replica {id} does not respond ({error})")),
    }
}

fn to_json(status: &GetEncryptionResponse) -> Value {
    let replica = |replica: &ReplicaEncryption| {
        let keys = replica.keys.iter().map(|key| {
            json!({
                "id": key.id,
                "createdUnixMs": key.created_unix_ms,
                "seals": key.seals,
                "objects": key.n_objects,
                "logEntries": key.n_log_entries,
            })
        });
        json!({
            "id": replica.replica_id,
            "error": replica.error,
            "resources": replica.resources,
            "rotation": replica.rotation,
            "settled": replica.settled,
            "plainObjects": replica.n_plain_objects,
            "keys": keys.collect::<Value>(),
        })
    };
    json!({
        "rotation": status.rotation,
        "replicas": status.replicas.iter().map(replica).collect::<Value>(),
    })
}

fn print(status: &GetEncryptionResponse) {
    let rows: Vec<_> = status.replicas.iter().flat_map(rows).collect();
    let headers = [
        "REPLICA",
        "RESOURCES",
        "STATE",
        "ROTATION",
        "KEY",
        "USE",
        "CREATED",
        "OBJECTS",
        "ENTRIES",
    ];
    output::table(&headers, &rows);
    if let Some(last) = status.replicas.iter().map(|r| r.rotation).min()
        && last < status.rotation
    {
        println!("rotation {} is in progress", status.rotation);
    }
}

/// One row per key, and one for objects that should be encrypted but are not yet.
fn rows(replica: &ReplicaEncryption) -> Vec<Vec<String>> {
    let state = match (replica.error.as_str(), replica.settled) {
        ("", true) => "settled",
        ("", false) => "rewriting",
        (error, _) => error,
    };
    let resources = match replica.resources.as_str() {
        "" => "-",
        resources => resources,
    };
    let id = replica.replica_id.to_string();
    let rotation = replica.rotation.to_string();
    let row = |cells: [&str; 5]| {
        let common = [&id, resources, state, &rotation];
        common.into_iter().chain(cells).map(String::from).collect()
    };
    let mut rows = Vec::new();
    for key in &replica.keys {
        let created = kontiki_pki::date(key.created_unix_ms / 1000);
        let used = if key.seals { "encrypt" } else { "decrypt" };
        let objects = key.n_objects.to_string();
        let entries = key.n_log_entries.to_string();
        rows.push(row([&key.id, used, &created, &objects, &entries]));
    }
    if replica.n_plain_objects > 0 {
        let plain = replica.n_plain_objects.to_string();
        rows.push(row(["plain", "-", "-", &plain, "-"]));
    }
    if rows.is_empty() {
        rows.push(row(["-"; 5]));
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_is_done_when_settled_at_the_rotation() {
        let replica = |error: &str, rotation, settled| ReplicaEncryption {
            replica_id: 2,
            error: error.into(),
            rotation,
            settled,
            ..ReplicaEncryption::default()
        };
        assert_eq!(pending_reason(&replica("", 3, true), 3), None);
        assert_eq!(pending_reason(&replica("", 4, true), 3), None);
        for (replica, reason) in [
            (replica("", 3, false), "still re-encrypting"),
            (replica("", 2, true), "still re-encrypting"),
            (replica("gone", 3, true), "does not respond (gone)"),
        ] {
            assert!(pending_reason(&replica, 3).unwrap().contains(reason));
        }
    }
}
