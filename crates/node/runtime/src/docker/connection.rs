//! Connections to an engine: through a Unix socket, or through TCP with or without TLS.
//!
//! Agents always use a socket. TCP serves the commands of a local cluster, for example with Docker
//! in Docker.

use std::path::{Path, PathBuf};

use bollard::API_DEFAULT_VERSION;
use bollard::container::LogOutput;
use bollard::errors::Error as Bollard;
use bollard::exec::{StartExecOptions, StartExecResults};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::json;

use super::{CALL_TIMEOUT, Docker, hijack};
use crate::{Error, Output, Result, Streams};

/// The scheme of an engine that listens on a TCP port.
pub const TCP_SCHEME: &str = "tcp://";
const PLAIN_PORT: u16 = 2375;
const TLS_PORT: u16 = 2376;

impl Docker {
    /// Uses TLS for an engine at a `tcp://` address, if a directory is given. As for the `docker`
    /// command, it contains `ca.pem`, `cert.pem` and `key.pem`.
    #[must_use]
    pub fn with_cert_dir(mut self, dir: Option<&Path>) -> Self {
        self.cert_dir = dir.map(PathBuf::from);
        self
    }

    pub(super) async fn connect(&self) -> Result<bollard::Docker> {
        let seconds = CALL_TIMEOUT.as_secs();
        let version = API_DEFAULT_VERSION;
        let client = match (self.socket.strip_prefix(TCP_SCHEME), &self.cert_dir) {
            (None, _) => bollard::Docker::connect_with_unix(&self.socket, seconds, version),
            (Some(address), None) => {
                let address = with_port(address, PLAIN_PORT);
                bollard::Docker::connect_with_http(&address, seconds, version)
            }
            (Some(address), Some(dir)) => {
                let [key, cert, ca] = ["key.pem", "cert.pem", "ca.pem"].map(|it| dir.join(it));
                // bollard would go on without a client certificate that it cannot read.
                for path in [&key, &cert, &ca] {
                    std::fs::File::open(path).map_err(|error| {
                        Error::Unreachable(format!("cannot read {}: {error}", path.display()))
                    })?;
                }
                let address = with_port(address, TLS_PORT);
                bollard::Docker::connect_with_ssl(&address, &key, &cert, &ca, seconds, version)
            }
        };
        client.map_err(unreachable)?.negotiate_version().await.map_err(unreachable)
    }

    /// Starts a command that has been created in a container, and returns its streams.
    pub(super) async fn start_exec(&self, exec: &str, tty: bool) -> Result<Streams> {
        if !self.socket.starts_with(TCP_SCHEME) {
            let body = json!({"Detach": false, "Tty": tty}).to_string();
            return hijack::open(&self.socket, &format!("/exec/{exec}/start"), body, tty).await;
        }
        // Only bollard has the TLS connection. The drawbacks of its streams (see `hijack`) do not
        // affect the relay of a local cluster, which uses no terminal.
        let options = StartExecOptions { tty, ..StartExecOptions::default() };
        let client = self.client(CALL_TIMEOUT).await?;
        let StartExecResults::Attached { output, input } =
            client.start_exec(exec, Some(options)).await?
        else {
            return Err(Error::Refused("the engine did not attach to the command".into()));
        };
        let output = output.map_err(Error::from).map_ok(|frame| match frame {
            LogOutput::StdErr { message } => Output::Stderr(message),
            other => Output::Stdout(other.into_bytes()),
        });
        Ok(Streams { input: Box::new(input), output: output.boxed() })
    }
}

fn with_port(address: &str, default: u16) -> String {
    let address = address.trim_end_matches('/');
    let has_port = address.contains(':') && !address.ends_with(']');
    if has_port { address.to_owned() } else { format!("{address}:{default}") }
}

/// Adds the innermost cause, because bollard's own message only says that a connection has failed.
fn unreachable(error: Bollard) -> Error {
    let causes = std::iter::successors(std::error::Error::source(&error), |it| (*it).source());
    Error::Unreachable(match causes.last() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_without_a_port_get_the_default_one() {
        for (address, expected) in [
            ("docker", "docker:2376"),
            ("docker:1234/", "docker:1234"),
            ("[::1]", "[::1]:2376"),
            ("[::1]:1234", "[::1]:1234"),
        ] {
            assert_eq!(with_port(address, TLS_PORT), expected);
        }
    }
}
