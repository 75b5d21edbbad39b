//! Connects the [`NodeClient`] to the nodes' tunnels. Each call gets a tunnel of its own.

use std::sync::Arc;

use axum::body::Body;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_node_client::{NodeClient, Transport, TransportError};
use kontiki_outbound::http1_builder;

use super::tunnel::{NodeRequest, NodeTunnel, TunnelIo};
use crate::server::ApiServer;

impl ApiServer {
    /// A client for the server's own calls to agents. These calls are not authorized or audited.
    pub fn node_client(&self) -> NodeClient {
        NodeClient::new(Arc::new(Tunnels(self.options().node_tunnel.clone())))
    }
}

struct Tunnels(Arc<dyn NodeTunnel>);

impl Transport for Tunnels {
    fn send<'a>(
        &'a self,
        node: &'a str,
        request: Request<Body>,
    ) -> BoxFuture<'a, Result<Response<Body>, TransportError>> {
        Box::pin(async move {
            let opened = self.0.open(node, None, NodeRequest::Http).await;
            let tunnel = TunnelIo::from(opened.map_err(|status| status.message)?);
            let (mut sender, connection) = http1_builder().handshake(TokioIo::new(tunnel)).await?;
            spawn(TaskKind::Connection, async move {
                // The response or its body reports any error of the connection.
                let _ = connection.with_upgrades().await;
            });
            Ok(sender.send_request(request).await?.map(Body::new))
        })
    }
}
