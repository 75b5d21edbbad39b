//! Reaches the nodes that run Kubernetes' own kubelet. They have no session, so the replica
//! connects to their port, as kube-apiserver does.
//!
//! The kubelet's serving certificate is not verified, because kubelets sign their own. This is
//! kube-apiserver's default too. A node chooses the address and port at which it is contacted, so
//! these are checked like the address of a webhook. For the same reason, the API refuses the client
//! certificate that replicas present to kubelets.

mod connection;
mod paths;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_base::concurrency::{ConcurrencyLimiter, Permit};
use kontiki_base::limits::{TUNNELS, TUNNELS_PER_USER};
use kontiki_base::metrics::METRICS;
use kontiki_base::resources::{NODES, PODS};
use kontiki_base::status::{Reason, Status};
use kontiki_base::tunnel::Tunnel;
use kontiki_state::{Object, Store};
use kontiki_streaming::client;
use parking_lot::RwLock;
use rustls::ClientConfig;

use self::connection::{Kubelet, dial, into_tunnel};
use super::tunnel::shares::{TunnelShare, TunnelShares};
use super::tunnel::{LogRequest, LogStream, NodeRequest, NodeTunnel};
use crate::extensions::outbound::{Error, Identity, Trust, forbidden_reason};
use crate::server::ApiServer;

/// The user in the client certificate that replicas present to kubelets. A default binding gives it
/// the role `system:kubelet-api-admin`, which kubelets ask about.
pub const KUBELET_CLIENT: &str = "system:kubelet-client";
/// The port of a kubelet that reports none.
pub(crate) const DEFAULT_PORT: u16 = 10250;

/// Where a kubelet must not be.
#[derive(Debug, Clone, Default)]
pub struct KubeletOptions {
    /// See `OutboundOptions::allow_loopback`.
    pub allow_loopback: bool,
    /// The ports on which this replica listens. They are refused at every address, because a
    /// machine does not know all addresses that lead to it.
    pub own_ports: Vec<u16>,
}

/// Opens streams to kubelets, and leaves all other nodes to `agents`.
pub struct Kubelets {
    agents: Arc<dyn NodeTunnel>,
    store: Store,
    options: KubeletOptions,
    tls: RwLock<Option<Arc<ClientConfig>>>,
    limiter: Arc<ConcurrencyLimiter>,
    shares: TunnelShares,
}

impl Kubelets {
    pub fn new(agents: Arc<dyn NodeTunnel>, store: Store, options: KubeletOptions) -> Self {
        let limiter = ConcurrencyLimiter::new(
            "connections to kubelets",
            TUNNELS,
            TUNNELS_PER_USER,
            &METRICS.tunnels,
        );
        Self {
            agents,
            store,
            options,
            tls: RwLock::default(),
            limiter,
            shares: TunnelShares::default(),
        }
    }

    fn admit(
        &self,
        node: &str,
        user: Option<&str>,
        pod_uid: Option<&str>,
    ) -> Result<(Permit, Option<TunnelShare>), Status> {
        let share = self.shares.try_acquire(&self.store.snapshot(), node, user, pod_uid)?;
        Ok((self.limiter.try_acquire(user)?, share))
    }

    /// Sets the certificate of [`KUBELET_CLIENT`] for new connections.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), Error> {
        *self.tls.write() = Some(Arc::new(Trust::Insecure.client_config(Some(identity))?));
        Ok(())
    }

    /// The kubelet of a node, or why it cannot be called. `None` unless the node runs one.
    fn find(&self, name: &str) -> Option<Result<Kubelet, Status>> {
        let node = self.store.snapshot().find(NODES, "", name)?.typed::<Node>().ok()?;
        runs_stock_kubelet(&node).then(|| self.locate(name, &node))
    }

    fn locate(&self, name: &str, node: &Node) -> Result<Kubelet, Status> {
        let refuse = |cause: &str| unavailable(format!("cannot reach node {name:?}: {cause}"));
        let ip = ["InternalIP", "ExternalIP"]
            .into_iter()
            .find_map(|kind| address_of(node, kind))
            .ok_or_else(|| refuse("the Node has neither an InternalIP nor an ExternalIP"))?;
        let port = reported_port(node).unwrap_or(DEFAULT_PORT);
        if let Some(reason) = forbidden_reason(ip, self.options.allow_loopback) {
            return Err(refuse(&format!("address {ip} is refused: {reason}")));
        }
        if self.options.own_ports.contains(&port) {
            return Err(refuse(&format!("port {port} is refused: replicas listen on it")));
        }
        let tls = self.tls.read().clone();
        let tls = tls.ok_or_else(|| refuse("this replica has no client certificate yet"))?;
        Ok(Kubelet { address: (ip, port).into(), tls })
    }
}

impl NodeTunnel for Kubelets {
    fn open(
        &self,
        node: &str,
        user: Option<&str>,
        request: NodeRequest,
    ) -> BoxFuture<'static, Result<Tunnel, Status>> {
        let Some(kubelet) = self.find(node) else {
            return self.agents.open(node, user, request);
        };
        let permit = self.admit(node, user, request.pod_uid());
        let store = self.store.clone();
        let node = node.to_owned();
        Box::pin(async move {
            let permit = permit?;
            let Tunnel { to_node, from_node } = open(&kubelet?, &store, &node, request).await?;
            let from_node = from_node.inspect(move |_| {
                let _held = &permit;
            });
            Ok(Tunnel { to_node, from_node: from_node.boxed() })
        })
    }

    fn logs(
        &self,
        node: &str,
        user: Option<&str>,
        request: LogRequest,
    ) -> BoxFuture<'static, Result<LogStream, Status>> {
        let Some(kubelet) = self.find(node) else {
            return self.agents.logs(node, user, request);
        };
        let permit = self.admit(node, user, Some(&request.pod_uid));
        Box::pin(async move {
            let permit = permit?;
            let kubelet = kubelet?;
            let log = kubelet.get(&paths::logs(&request)).await?.inspect(move |_| {
                let _held = &permit;
            });
            Ok(log.boxed())
        })
    }
}

async fn open(
    kubelet: &Kubelet,
    store: &Store,
    node: &str,
    request: NodeRequest,
) -> Result<Tunnel, Status> {
    match request {
        NodeRequest::Http => Ok(into_tunnel(kubelet.connect().await?)),
        NodeRequest::RemoteCommand(command) => {
            let channels = client::Channels {
                stdin: command.stdin,
                stdout: command.stdout,
                // Runtimes refuse a terminal together with standard error.
                stderr: command.stderr && !command.tty,
                tty: command.tty,
            };
            let pod = find_pod(store, node, &command.pod_uid)?;
            let path = paths::remote_command(&pod.key, &command, channels);
            let io = kubelet.upgrade(&path, client::REMOTE_COMMAND).await?;
            Ok(client::remote_command(io, channels))
        }
        NodeRequest::PortForward(to) => {
            let path = paths::port_forward(&find_pod(store, node, &to.pod_uid)?.key);
            let io = kubelet.upgrade(&path, client::PORT_FORWARD).await?;
            Ok(client::port_forward(io, to.port))
        }
        // Not by port-forward, which would expose the ports that a pod keeps on its loopback
        // interface. The replica needs a route to the pod, as kube-apiserver does.
        NodeRequest::DialPod(to) => {
            let pod = find_pod(store, node, &to.pod_uid)?.typed::<Pod>()?;
            let ip = (pod.status.as_ref())
                .and_then(|status| status.pod_ip.as_ref()?.parse::<IpAddr>().ok())
                .filter(|ip| forbidden_reason(*ip, false).is_none())
                .ok_or_else(|| Status::bad_request("address not allowed"))?;
            Ok(into_tunnel(dial((ip, to.port).into()).await?))
        }
    }
}

impl ApiServer {
    /// Whether a node runs Kubernetes' own kubelet, so that a replica dials its pods itself.
    pub fn runs_stock_kubelet(&self, node: &str) -> bool {
        let node = self.store().snapshot().find(NODES, "", node);
        node.and_then(|it| it.typed::<Node>().ok()).is_some_and(|it| runs_stock_kubelet(&it))
    }
}

fn find_pod(store: &Store, node: &str, uid: &str) -> Result<Arc<Object>, Status> {
    let pods = store.snapshot().by_field(PODS, "spec.nodeName", node);
    pods.into_iter().find(|pod| *pod.header.uid == *uid).ok_or_else(|| {
        Status::new(Reason::NotFound, format!("the pod is no longer on node {node:?}"))
    })
}

/// A node's first IP address of a type.
pub(crate) fn address_of(node: &Node, kind: &str) -> Option<IpAddr> {
    let addresses = node.status.as_ref()?.addresses.iter().flatten();
    addresses.filter(|it| it.type_ == kind).find_map(|it| it.address.parse().ok())
}

/// The port of the kubelet API in a node's status.
pub(crate) fn reported_port(node: &Node) -> Option<u16> {
    let endpoint = node.status.as_ref()?.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?;
    u16::try_from(endpoint.port).ok().filter(|port| *port > 0)
}

fn unavailable(message: impl Display) -> Status {
    Status::new(Reason::ServiceUnavailable, message.to_string())
}
