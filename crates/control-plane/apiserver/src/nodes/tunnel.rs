//! What the verbs need from nodes: streams to their agents, and the times of their last heartbeats.
//! The dispatcher implements both traits.
//!
//! The clients' streaming protocols are not handled here.

mod io;
pub(crate) mod shares;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
pub use io::TunnelIo;
use kontiki_base::status::{Reason, Status};
use kontiki_base::tunnel::Tunnel;

/// Options of a pod's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// Optional if the pod has only one container.
    pub container: Option<String>,
    /// Keep the stream open.
    pub follow: bool,
    /// The log of the previous instance of the container.
    pub previous: bool,
    /// Only lines of the last seconds.
    pub since_seconds: Option<i64>,
    /// Only lines after this moment (RFC 3339).
    pub since_time: Option<String>,
    /// Prefix each line with its time.
    pub timestamps: bool,
    /// Only the last lines.
    pub tail_lines: Option<i64>,
    /// Stop after this many bytes.
    pub limit_bytes: Option<i64>,
}

/// A log request to a node, with the pod and container resolved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogRequest {
    pub namespace: String,
    pub pod: String,
    pub pod_uid: String,
    /// `container` is always set.
    pub options: LogOptions,
}

pub type LogStream = BoxStream<'static, Result<Bytes, Status>>;

/// What an agent should connect a stream to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeRequest {
    /// Exec or attach.
    RemoteCommand(RemoteCommand),
    /// A port on the loopback interface of a pod.
    PortForward(PodPort),
    /// A port on the address of a pod.
    DialPod(PodPort),
    /// The agent itself, which speaks HTTP/1.1 with the paths of a kubelet.
    Http,
}

impl NodeRequest {
    pub fn pod_uid(&self) -> Option<&str> {
        match self {
            Self::RemoteCommand(command) => Some(&command.pod_uid),
            Self::PortForward(port) | Self::DialPod(port) => Some(&port.pod_uid),
            Self::Http => None,
        }
    }
}

/// An exec or attach in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteCommand {
    pub pod_uid: String,
    pub container: String,
    /// `None` to attach to the container's main process.
    pub command: Option<Vec<String>>,
    pub stdin: bool,
    pub stdout: bool,
    pub stderr: bool,
    pub tty: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodPort {
    pub pod_uid: String,
    pub port: u16,
}

/// Opens streams to the agents of nodes. The number of streams is limited in total, for each user
/// and for each namespace. Streams that the replica opens for itself have no user.
pub trait NodeTunnel: Send + Sync + 'static {
    /// Opens a stream. Returns once the agent has connected it.
    fn open(
        &self,
        node: &str,
        user: Option<&str>,
        request: NodeRequest,
    ) -> BoxFuture<'static, Result<Tunnel, Status>>;

    /// Opens a container's log.
    fn logs(
        &self,
        node: &str,
        user: Option<&str>,
        request: LogRequest,
    ) -> BoxFuture<'static, Result<LogStream, Status>>;
}

/// The source of node heartbeat times.
pub trait NodeLiveness: Send + Sync + 'static {
    /// The last heartbeat, in milliseconds since the epoch.
    fn last_heartbeat_unix_ms(&self, node: &str) -> Option<u64>;

    /// The last heartbeats that the leader knows, which include those that other replicas have
    /// received. Empty on the leader.
    fn heartbeats_of_leader(&self) -> BoxFuture<'_, Arc<HashMap<Arc<str>, u64>>> {
        Box::pin(std::future::ready(Arc::default()))
    }
}

/// No node is reachable: for tests and for a replica without a dispatcher.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoNodes;

impl NodeTunnel for NoNodes {
    fn open(
        &self,
        node: &str,
        _: Option<&str>,
        _: NodeRequest,
    ) -> BoxFuture<'static, Result<Tunnel, Status>> {
        let message = format!("node \"{node}\" has no session with this server");
        Box::pin(async move { Err(Status::new(Reason::ServiceUnavailable, message)) })
    }

    fn logs(
        &self,
        node: &str,
        _: Option<&str>,
        _: LogRequest,
    ) -> BoxFuture<'static, Result<LogStream, Status>> {
        let message = format!("node \"{node}\" has no session with this server");
        Box::pin(async move { Err(Status::new(Reason::ServiceUnavailable, message)) })
    }
}

impl NodeLiveness for NoNodes {
    fn last_heartbeat_unix_ms(&self, _: &str) -> Option<u64> {
        None
    }
}
