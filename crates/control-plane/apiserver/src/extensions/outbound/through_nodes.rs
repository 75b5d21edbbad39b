//! Reaches pods through the agents of their nodes, for replicas that have no route to the pod
//! network.

use std::io;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::{Address, Dialer, Direct, Io};
use crate::nodes::tunnel::{NodeRequest, NodeTunnel, PodPort, TunnelIo};

/// Dials a pod through a tunnel to its node, and any other address by the machine's own routes.
pub struct ThroughNodes(pub Arc<dyn NodeTunnel>);

impl Dialer for ThroughNodes {
    fn dial(&self, address: &Address) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
        let (Some(node), Some(pod_uid)) = (&address.node, &address.pod_uid) else {
            return Direct.dial(address);
        };
        let request =
            NodeRequest::DialPod(PodPort { pod_uid: pod_uid.to_string(), port: address.port });
        let opening = self.0.open(node, None, request);
        Box::pin(async move {
            let tunnel = opening.await.map_err(|it| io::Error::other(it.message))?;
            let stream: Box<dyn Io> = Box::new(TunnelIo::from(tunnel));
            Ok(stream)
        })
    }
}
