//! `kontiki version`: the version of this program and, if a cluster answers, that of the cluster, as `kubectl version` shows
//! them. Without a cluster it succeeds too, because scripts ask it whether Kontiki is installed.

use anyhow::Result;
use serde_json::{Value, json};

use crate::https::Client;
use crate::kubeconfig::Which;
use crate::output;
use crate::server::BUILD;

/// The version of this program with its commit, as `kontiki --version` prints it.
pub const CLIENT: &str = env!("KONTIKI_VERSION");

/// Show the versions of this program and of the cluster.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    which: Which,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Asks and prints.
pub async fn run(args: Args) -> Result<()> {
    let server = ask(&args.which).await;
    if args.json {
        output::json(&to_json(server.ok()));
        return Ok(());
    }
    println!("Client Version: v{CLIENT}");
    match server {
        Ok(server) => println!("Server Version: {}", shown(&server)),
        Err(error) => println!("Server Version: unknown, {error:#}"),
    }
    Ok(())
}

async fn ask(which: &Which) -> Result<Value> {
    let client = Client::new(which.serving_access().await?)?;
    client.get("/version").await?.json()
}

/// The version that a server names, with the start of its commit as in `CLIENT`.
fn shown(server: &Value) -> String {
    let text = |field: &str| server[field].as_str().unwrap_or_default();
    let version = text("gitVersion");
    match text("gitCommit").get(..12) {
        Some(commit) => format!("{version} ({commit})"),
        None => version.to_owned(),
    }
}

/// With kubectl's field names.
fn to_json(server: Option<Value>) -> Value {
    let mut versions = json!({"clientVersion": {
        "gitVersion": concat!("v", env!("CARGO_PKG_VERSION")),
        "gitCommit": BUILD.commit,
        "gitTreeState": BUILD.tree_state,
        "buildDate": BUILD.date,
    }});
    if let Some(server) = server {
        versions["serverVersion"] = server;
    }
    versions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_shown_like_the_client_and_left_out_where_none_answers() {
        let commit = "0123456789abcdef0123456789abcdef01234567";
        let mut server = json!({"gitVersion": "v1.35.0+kontiki.0.1.0", "gitCommit": commit});
        assert_eq!(shown(&server), "v1.35.0+kontiki.0.1.0 (0123456789ab)");
        assert_eq!(to_json(Some(server.clone()))["serverVersion"], server);
        server["gitCommit"] = "".into();
        assert_eq!(shown(&server), "v1.35.0+kontiki.0.1.0");

        let alone = to_json(None);
        assert!(alone.get("serverVersion").is_none());
        let version = alone["clientVersion"]["gitVersion"].as_str().unwrap();
        assert!(format!("v{CLIENT}").starts_with(version), "{CLIENT}");
    }
}
