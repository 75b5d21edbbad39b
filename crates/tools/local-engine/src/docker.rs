//! Checks whether a Docker Engine is available before anything is started, so that the user gets
//! one clear message if not.
//!
//! A socket is asked without the runtime's Docker client, whose errors lack the cause that the
//! advice depends on.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kontiki_io::files::{self, DEFAULT_DOCKER_HOST};
use kontiki_runtime::Runtime as _;
use kontiki_runtime::docker::Docker;
pub use kontiki_runtime::docker::TCP_SCHEME;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// How to keep containers running while the engine restarts.
pub const LIVE_RESTORE_ADVICE: &str = "set \"live-restore\": true in /etc/docker/daemon.json, then run `sudo systemctl reload docker`";
const TIMEOUT: Duration = Duration::from_secs(5);
/// An engine behind a TCP port may be far away, and is asked for more than a ping.
const TCP_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// The engine that the `docker` command uses: that of `DOCKER_HOST`, or else of the current
/// context, or else the default one.
pub fn host() -> String {
    variable("DOCKER_HOST")
        .or_else(|| context_host(&config_dir(), variable("DOCKER_CONTEXT")))
        .unwrap_or_else(|| DEFAULT_DOCKER_HOST.into())
}

/// The directory with the TLS files for an engine at a `tcp://` address, if the `docker` command
/// would use TLS. Unlike that command, Kontiki always verifies the engine's certificate.
pub fn cert_dir(host: &str) -> Option<PathBuf> {
    let wants_tls = variable("DOCKER_TLS_VERIFY").or_else(|| variable("DOCKER_TLS")).is_some();
    let dir = variable("DOCKER_CERT_PATH").map_or_else(config_dir, PathBuf::from);
    // A cluster remembers the path, and later commands may run in another directory.
    (wants_tls && host.starts_with(TCP_SCHEME)).then(|| std::path::absolute(&dir).unwrap_or(dir))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// The directory of the `docker` command's settings.
pub fn config_dir() -> PathBuf {
    let default = || files::default_data_dir().with_file_name(".docker");
    variable("DOCKER_CONFIG").map_or_else(default, PathBuf::from)
}

/// Reads a JSON file; `None` if it is missing or malformed.
pub fn read_json(path: &Path) -> Option<Value> {
    serde_json::from_str(&files::read(path).ok()?).ok()
}

/// The socket of a context, by default the current one. Contexts for other machines do not count:
/// a local cluster only goes there if `DOCKER_HOST` says so.
fn context_host(dir: &Path, name: Option<String>) -> Option<String> {
    let name = match name {
        Some(name) => Value::from(name),
        None => read_json(&dir.join("config.json"))?.get("currentContext")?.clone(),
    };
    let folders = std::fs::read_dir(dir.join("contexts/meta")).ok()?.flatten();
    let mut contexts = folders.filter_map(|it| read_json(&it.path().join("meta.json")));
    let context = contexts.find(|it| it["Name"] == name)?;
    let host = context["Endpoints"]["docker"]["Host"].as_str()?;
    host.starts_with("unix://").then(|| host.to_owned())
}

/// Connects to an engine at a socket or at a `tcp://` address. Fails with advice if it does not
/// respond.
pub async fn connect(host: &str, cert_dir: Option<&Path>) -> Result<Docker> {
    let engine = Docker::new(host).with_cert_dir(cert_dir);
    if host.starts_with(TCP_SCHEME) {
        let ask = async { anyhow::Ok(tokio::time::timeout(TCP_TIMEOUT, engine.info()).await??) };
        ask.await.with_context(|| match cert_dir {
            Some(dir) => format!(
                "no Docker Engine responds at {host} with the TLS files in {}. Check DOCKER_HOST \
                 and DOCKER_CERT_PATH. Cause",
                dir.display()
            ),
            None => format!(
                "no Docker Engine responds at {host} without TLS. Check DOCKER_HOST, or set \
                 DOCKER_TLS_VERIFY and DOCKER_CERT_PATH. Cause"
            ),
        })?;
    } else if host.contains("://") && !host.starts_with("unix://") {
        bail!(
            "the Docker Engine at {host} is not supported. Use an address that starts with unix:// \
             or tcp://."
        );
    } else {
        check(host).await?;
    }
    Ok(engine)
}

/// Fails with advice unless a Docker Engine answers at the socket `host`. Agents need a socket.
pub async fn check(host: &str) -> Result<()> {
    if host.contains("://") && !host.starts_with("unix://") {
        bail!("the Docker Engine at {host} is not supported. Use a local socket (unix://...).");
    }
    let advice = || {
        format!(
            "no Docker Engine responds at {host}. Install it (Debian: apt-get install docker.io) \
             and start it. Cause"
        )
    };
    let response = match get(host, "/_ping").await {
        Err(error) if is_denied(&error) => {
            return Err(error.context(format!(
                "permission denied for the Docker Engine at {host}. Run this command as root, or \
                 as a member of the socket's group. To join that group, run `sudo usermod -aG \
                 docker $USER` and log in again. Cause"
            )));
        }
        response => response.with_context(advice)?,
    };
    if !response.contains("200 OK") {
        bail!("{}: the response to a ping is not 200 OK", advice());
    }
    Ok(())
}

fn is_denied(error: &anyhow::Error) -> bool {
    let error = error.downcast_ref::<std::io::Error>();
    error.is_some_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

/// This machine's address on Docker's default bridge: other machines do not route to it, pods of
/// this one reach it. `None` where that bridge is switched off or is in another network namespace
/// (rootless engines).
pub async fn bridge_address(host: &str) -> Option<Ipv4Addr> {
    let network = get_json(host, "/networks/bridge").await?;
    let bridge = network["Options"]["com.docker.network.bridge.name"].as_str()?;
    nix::ifaddrs::getifaddrs()
        .ok()?
        .filter(|interface| interface.interface_name == bridge)
        .find_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip()))
}

/// Whether containers keep running while the engine restarts; `None` if the engine does not say.
pub async fn has_live_restore(host: &str) -> Option<bool> {
    get_json(host, "/info").await?["LiveRestoreEnabled"].as_bool()
}

pub(crate) async fn get_json(host: &str, path: &str) -> Option<Value> {
    let response = get(host, path).await.ok()?;
    serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
}

/// Returns the response with its headers. With HTTP/1.0, the body ends when the connection does.
async fn get(host: &str, path: &str) -> Result<String> {
    let request = async {
        let mut stream = UnixStream::connect(host.trim_start_matches("unix://")).await?;
        let request = format!("GET {path} HTTP/1.0\r\nHost: docker\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response).await?;
        anyhow::Ok(String::from_utf8_lossy(&response).into_owned())
    };
    tokio::time::timeout(TIMEOUT, request).await?
}

#[cfg(test)]
mod tests {
    #[test]
    fn socket_of_the_current_context_is_used() {
        let dir = tempfile::tempdir().unwrap();
        for (name, host) in [("desktop", "unix:///desktop.sock"), ("far", "ssh://far")] {
            let folder = dir.path().join("contexts/meta").join(name);
            std::fs::create_dir_all(&folder).unwrap();
            let meta = serde_json::json!({"Name": name, "Endpoints": {"docker": {"Host": host}}});
            std::fs::write(folder.join("meta.json"), meta.to_string()).unwrap();
        }
        let host = |name: Option<&str>| super::context_host(dir.path(), name.map(String::from));
        assert_eq!(host(None), None);
        let config = r#"{"currentContext": "desktop"}"#;
        std::fs::write(dir.path().join("config.json"), config).unwrap();
        assert_eq!(host(None).unwrap(), "unix:///desktop.sock");
        assert_eq!([host(Some("far")), host(Some("default"))], [None, None]);
    }

    #[tokio::test]
    async fn missing_engine_error_says_how_to_install_it() {
        let error = super::check("unix:///nonexistent.sock").await.unwrap_err().to_string();
        assert!(error.contains("apt-get install docker.io"), "{error}");
        let error = super::check("tcp://127.0.0.1:1").await.unwrap_err();
        assert!(error.to_string().contains("is not supported"), "{error}");
    }

    #[tokio::test]
    async fn errors_of_remote_engines_name_the_cause() {
        let dir = tempfile::tempdir().unwrap();
        // A port that is bound without listening refuses connections.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let closed = format!("tcp://{}", socket.local_addr().unwrap());
        for (host, cert_dir, cause) in [
            (closed.as_str(), None, "refused"),
            (closed.as_str(), Some(dir.path()), "key.pem"),
            ("ssh://far", None, "is not supported"),
        ] {
            let error = format!("{:#}", super::connect(host, cert_dir).await.err().unwrap());
            assert!(error.contains(cause), "{error}");
        }
    }
}
