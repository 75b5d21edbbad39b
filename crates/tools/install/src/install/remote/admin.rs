//! Administers the cluster through the replica on this machine. The user's computer therefore needs
//! no other connection than SSH during an installation.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::Node;
use kontiki_client::api::ApiClient;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_client::json::items;
use kontiki_client::settings::{Settings, Source};
use kontiki_client::typed::{is_node_ready, name_of};
use kontiki_client::{grpc, health, kubeconfig};
use kontiki_config::ServerConfig;
use kontiki_io::files;
use kontiki_proto::cluster::GetBackupStatusRequest;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::subcommand::{Subcommand, reply};
use crate::access;
use crate::install::protocol::{
    AdminRequest, BackupFailure, ClusterState, Credentials, Member, Reply,
};
use crate::machine::Machine;

pub async fn handle(machine: &Machine, request: AdminRequest) -> Result<Value> {
    let replica = machine.load_resolved::<ServerConfig>()?.context("no replica is installed")?;
    let admin = access::admin(&replica)?;
    Ok(match request {
        AdminRequest::State => json!(access::with_timeout(state(&replica, &admin)).await?),
        AdminRequest::Credentials => json!(credentials(&replica, admin)?),
        AdminRequest::Findings => {
            let client = ApiClient::new(&admin)?;
            let report = access::with_timeout(kontiki_actions::findings::get(&client)).await?;
            json!(report.context("the cluster is too old to report findings")?.findings)
        }
        AdminRequest::CreateToken { role } => {
            json!(access::create_token(&admin, &role).await?.to_string())
        }
        AdminRequest::DeleteToken { id } => json!(access::delete_token(&admin, id).await?),
        AdminRequest::Configure { values } => json!(configure(machine, &admin, &values).await?),
        AdminRequest::TestNotifications => {
            let dir = private_dir(machine)?;
            json!(as_admin(&admin, &dir, ["notify", "test"])?.run("", forward_output).await?)
        }
    })
}

async fn state(replica: &ServerConfig, admin: &ClientConfig) -> Result<ClusterState> {
    let status = access::status(admin).await?;
    let members = status.members.into_iter().map(|it| Member {
        name: it.name,
        api_endpoint: it.api_endpoint,
        peer_endpoint: it.peer_endpoint,
        is_voter: it.voter,
        is_away: it.away,
    });
    let mut ready_nodes = Vec::new();
    let add_node = |node: Node| {
        if is_node_ready(&node) {
            ready_nodes.push(name_of(&node).to_owned());
        }
    };
    ApiClient::new(admin)?.list_as("/api/v1/nodes", add_node).await?;
    let settings = Settings::get(&mut Client::new(admin.clone())?.connect().await?).await?;
    let settings = settings.replicas.into_iter().flat_map(|it| it.cluster);
    let settings = settings.filter(|it| it.source != Source::Default);
    let backups = grpc::backups(admin).await?.get_backup_status(GetBackupStatusRequest {}).await;
    let backups = health::scheduled_backups(backups).map_err(grpc::status_error)?;
    let backups = backups.unwrap_or_default();
    Ok(ClusterState {
        version: status.version,
        members: members.collect(),
        ready_nodes,
        settings: settings.filter_map(|it| Some((it.key, it.value?))).collect(),
        api_endpoint: kubeconfig::read(&access::kubeconfig(replica))?.endpoint().to_owned(),
        last_backup: backups.last.map(|it| it.location),
        backup_failure: (backups.failure)
            .map(|it| BackupFailure { unix_ms: it.unix_ms, message: it.message }),
    })
}

fn credentials(replica: &ServerConfig, admin: ClientConfig) -> Result<Credentials> {
    let pair = admin.identity.context("the administrator has no certificate")?;
    let config = crate::kubeconfig::read(&access::kubeconfig(replica))?;
    // A replica writes the entry of the whole cluster first.
    let extensions = items(&config["clusters"][0]["cluster"]["extensions"]).to_vec();
    Ok(Credentials {
        ca_pem: admin.ca_pem,
        cert_pem: pair.cert_pem,
        key_pem: pair.key_pem,
        extensions,
    })
}

/// Passes the values in files, because any user of the machine can read a command line.
async fn configure(
    machine: &Machine,
    admin: &ClientConfig,
    values: &BTreeMap<String, String>,
) -> Result<()> {
    let dir = private_dir(machine)?;
    let mut set = as_admin(admin, &dir, ["config", "set"])?;
    for (idx, (key, value)) in values.iter().enumerate() {
        let file = dir.path().join(idx.to_string());
        files::write_private(&file, value.as_bytes())?;
        set.command.arg(format!("--from-file={key}={}", file.display()));
    }
    set.run("", forward_warnings).await
}

fn forward_output(line: &Reply) {
    if let Reply::Output(_) = line {
        reply(line);
    }
}

/// Drops the command's other remarks, which are about the temporary kubeconfig.
fn forward_warnings(line: &Reply) {
    if matches!(line, Reply::Warning(text) if text.starts_with("warning:")) {
        reply(line);
    }
}

/// A directory in memory, which is removed when the returned value is dropped.
fn private_dir(machine: &Machine) -> Result<TempDir> {
    let dir = tempfile::Builder::new().prefix("kontiki-install.").tempdir_in(machine.path("/run"));
    dir.context("cannot create a directory in /run")
}

/// A command that talks to this machine's replica. The replica's own kubeconfig may name a shared
/// address that does not work yet.
fn as_admin(admin: &ClientConfig, dir: &TempDir, arguments: [&str; 2]) -> Result<Subcommand> {
    let file = dir.path().join("kubeconfig");
    let identity = admin.identity.as_ref().context("the administrator has no certificate")?;
    kubeconfig::write(&file, &admin.server, &admin.ca_pem, identity)?;
    let mut subcommand = Subcommand::new(arguments)?;
    subcommand.command.arg("--kubeconfig").arg(file);
    Ok(subcommand)
}
