//! The agent's end of the protocol of the built-in plugin, which `helpers/plugin.rs` describes.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::failed;
use crate::Result;
use crate::plugin::shared_file::{is_race, remove, remove_empty};

const PARENT_DIR: &str = "/run/kontiki";
const DIR: &str = "/run/kontiki/cni";
const MAX_REQUEST_BYTES: u64 = 1 << 20;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Further requests wait in the socket's backlog.
const MAX_CONCURRENT_REQUESTS: usize = 64;
const ACCEPT_RETRY: Duration = Duration::from_secs(1);
/// An attempt to listen is only repeated if another agent removes the directory at that moment.
const MAX_BIND_ATTEMPTS: usize = 10;
/// The first error code that the specification leaves to plugins.
const PLUGIN_ERROR: u32 = 100;

#[derive(Debug)]
pub struct Request {
    pub command: String,
    pub namespace: PathBuf,
    pub interface: String,
    pub pod_uid: String,
    /// The version of the specification that the result must follow.
    pub version: String,
}

pub struct Socket {
    name: PathBuf,
}

impl Socket {
    pub fn new(node_hash: &str) -> Self {
        Self { name: format!("{node_hash}.sock").into() }
    }

    /// Replaces the socket of the previous agent. Only root can reach it.
    pub fn listen(&self) -> io::Result<UnixListener> {
        let path = Path::new(DIR).join(&self.name);
        let bind = || {
            fs::create_dir_all(PARENT_DIR)?;
            DirBuilder::new().recursive(true).mode(0o700).create(DIR)?;
            remove(&path)?;
            UnixListener::bind(&path)
        };
        let mut attempts = (1..MAX_BIND_ATTEMPTS).map(|_| bind());
        attempts.find(|bound| !bound.as_ref().is_err_and(is_race)).unwrap_or_else(bind)
    }

    /// Directs the plugin's requests for a pod to this socket.
    pub fn link(&self, pod_uid: &str) -> io::Result<()> {
        let link = Path::new(DIR).join(pod_uid);
        remove(&link)?;
        symlink(&self.name, link)
    }

    pub fn unlink(&self, pod_uid: &str) {
        let link = Path::new(DIR).join(pod_uid);
        if fs::read_link(&link).is_ok_and(|target| target == self.name) {
            // A link that is left over leads to an agent that refuses the pod.
            let _ = fs::remove_file(link);
        }
    }

    /// Removes the socket and its links, and the directories unless other agents use them.
    pub fn remove(&self) -> io::Result<()> {
        for entry in fs::read_dir(DIR).into_iter().flatten().flatten() {
            self.unlink(&entry.file_name().to_string_lossy());
        }
        remove(&Path::new(DIR).join(&self.name))?;
        remove_empty([DIR, PARENT_DIR].map(PathBuf::from));
        Ok(())
    }
}

/// Answers requests until the future is dropped. `handle` returns `None` if the command has no
/// output.
pub async fn serve<F>(listener: UnixListener, handle: impl Fn(Request) -> F)
where
    F: Future<Output = Result<Option<Value>>>,
{
    let connections = futures::stream::repeat(()).then(|()| listener.accept());
    let handle = &handle;
    let each = |accepted: io::Result<(UnixStream, _)>| async move {
        let mut stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a request of the CNI plugin");
                return sleep(ACCEPT_RETRY).await;
            }
        };
        let outcome = match read(&mut stream).await {
            Ok(request) => handle(request).await,
            Err(error) => Err(failed(format!("invalid request: {error}"))),
        };
        let response = match outcome {
            Ok(output) => format!("0{}", output.map(|it| it.to_string()).unwrap_or_default()),
            Err(error) => {
                let message = error.to_string();
                format!("1{}", json!({"cniVersion": "1.0.0", "code": PLUGIN_ERROR, "msg": message}))
            }
        };
        // The container runtime reports a plugin that has gone.
        let _ = stream.write_all(response.as_bytes()).await;
    };
    connections.for_each_concurrent(MAX_CONCURRENT_REQUESTS, each).await;
}

async fn read(stream: &mut UnixStream) -> io::Result<Request> {
    let mut text = String::new();
    timeout(READ_TIMEOUT, stream.take(MAX_REQUEST_BYTES).read_to_string(&mut text)).await??;
    let parts: Vec<&str> = text.splitn(6, '\0').collect();
    let [command, _sandbox, namespace, interface, arguments, config] = parts[..] else {
        return Err(io::ErrorKind::UnexpectedEof.into());
    };
    let config: Value = serde_json::from_str(config)?;
    let pod_uid = arguments.split(';').find_map(|pair| pair.strip_prefix("K8S_POD_UID="));
    Ok(Request {
        command: command.to_owned(),
        namespace: namespace.into(),
        interface: interface.to_owned(),
        pod_uid: pod_uid.unwrap_or_default().to_owned(),
        version: config["cniVersion"].as_str().unwrap_or_default().to_owned(),
    })
}
