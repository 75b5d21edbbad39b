//! `kontiki version`: prints the client and server versions, like `kubectl version`. It succeeds
//! without a cluster too, because scripts use it to check whether Kontiki is installed.

use anyhow::Result;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_containerd::{Archive, Manifest};
use kontiki_io::format::FormatArgs;
use kontiki_rest::BuildInfo;
use serde_json::{Value, json};

/// The commit that `build.rs` embeds. Replicas serve it at `/version`.
pub const BUILD: BuildInfo = BuildInfo {
    commit: env!("KONTIKI_COMMIT"),
    tree_state: env!("KONTIKI_TREE_STATE"),
    date: env!("KONTIKI_DATE"),
};

/// The version of this program with its commit, as `kontiki --version` prints it.
pub const CLIENT: &str = env!("KONTIKI_VERSION");

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let server = server_version(&args.kubeconfig).await;
    let runtime = builtin_runtime();
    if args.format.is_document() {
        let mut versions = to_json(server.ok());
        if let Ok(Some(manifest)) = runtime {
            versions["builtinRuntime"] = json!(manifest.components);
        }
        return args.format.print(&versions);
    }
    println!("Client Version: v{CLIENT}");
    match runtime {
        Ok(Some(manifest)) => println!("Built-in Runtime: {manifest}"),
        Ok(None) => {}
        Err(error) => println!("Built-in Runtime: unknown, {error}"),
    }
    match server {
        Ok(server) => println!("Server Version: {}", format_version(&server)),
        Err(error) => println!("Server Version: unknown, {error:#}"),
    }
    Ok(())
}

fn builtin_runtime() -> Result<Option<Manifest>, kontiki_containerd::Error> {
    Archive::find()?.map(|archive| archive.manifest()).transpose()
}

async fn server_version(kubeconfig: &KubeconfigArgs) -> Result<Value> {
    kubeconfig.api_client().await?.get("/version").await?.json()
}

/// The server's version with its abbreviated commit, formatted like `CLIENT`.
fn format_version(server: &Value) -> String {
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
    fn server_version_is_formatted_like_the_clients_or_omitted() {
        let commit = "0123456789abcdef0123456789abcdef01234567";
        let mut server = json!({"gitVersion": "v1.35.0+kontiki.0.1.0", "gitCommit": commit});
        assert_eq!(format_version(&server), "v1.35.0+kontiki.0.1.0 (0123456789ab)");
        assert_eq!(to_json(Some(server.clone()))["serverVersion"], server);
        server["gitCommit"] = "".into();
        assert_eq!(format_version(&server), "v1.35.0+kontiki.0.1.0");

        let alone = to_json(None);
        assert!(alone.get("serverVersion").is_none());
        let version = alone["clientVersion"]["gitVersion"].as_str().unwrap();
        assert!(format!("v{CLIENT}").starts_with(version), "{CLIENT}");
    }
}
