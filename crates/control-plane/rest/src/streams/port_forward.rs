//! port-forward: any number of connections to ports of a pod, over one connection of the client.
//!
//! There are three protocols: pairs of SPDY streams; the same SPDY inside a WebSocket; and the channels of a WebSocket, two for each
//! port in the query. Each connection has its own tunnel to the pod's agent, so that a stalled connection does not block others.

mod over_spdy;
mod over_websocket;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::StatusCode;
use kontiki_apiserver::{ApiServer, Context, NodeRequest, OnNode, PodPort, Target, Tunnel};
use kontiki_base::status::Status;

use super::upgrade::{self, Asked, Refused};
use super::websocket;
use crate::query::Query;
use crate::respond::Response;
use crate::route::Parsed;
use crate::router::Gateway;

/// The WebSocket protocol with SPDY inside.
const TUNNELED: &str = "SPDY/3.1+portforward.k8s.io";
/// The supported WebSocket protocols.
const WEBSOCKET: &[&str] = &[
    TUNNELED,
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "",
];
/// The supported stream protocols over SPDY.
const SPDY: &[&str] = &["portforward.k8s.io"];
/// The maximum number of ports over one WebSocket, which has 256 channels: two for each port.
const PORTS: usize = 127;

/// Opens connections to a pod. It is a trait so that tests do not need a node.
trait Dial: Clone + Send + Sync + 'static {
    /// Connects to a port.
    fn dial(&self, port: u16) -> impl Future<Output = Result<Tunnel, Status>> + Send;
}

/// A pod that is reached through its node.
#[derive(Clone)]
struct Pod {
    api: ApiServer,
    user: String,
    node: String,
    uid: String,
}

impl Dial for Pod {
    async fn dial(&self, port: u16) -> Result<Tunnel, Status> {
        let asked = OnNode {
            node: self.node.clone(),
            request: NodeRequest::PortForward(PodPort {
                pod_uid: self.uid.clone(),
                port,
            }),
        };
        let opened = self.api.connect_node(&self.user, asked).await;
        opened.map_err(|mut status| {
            status.message = format!(
                "error forwarding port {port} to pod {}, uid : {}",
                self.uid, status.message
            );
            status
        })
    }
}

/// Serves a request.
pub async fn serve(
    gateway: &Arc<Gateway>,
    target: &Target,
    parsed: &Parsed,
    context: Context,
    request: Request,
) -> Result<Response, Status> {
    let verb = parsed.verb(request.method());
    // Admission gets the ports if they are valid. Invalid ones are refused later, in the same order as upstream.
    let named = ports(&parsed.query).unwrap_or_default();
    let api = &gateway.api;
    let on_node = api.port_forward(&context, target, verb, &named).await?;
    let NodeRequest::PortForward(PodPort { pod_uid, .. }) = on_node.request else {
        return Err(Status::internal("a request for something else"));
    };
    let pod = Pod {
        api: gateway.api.clone(),
        user: context.user.name.clone(),
        node: on_node.node,
        uid: pod_uid,
    };
    let switched = switch(pod, &parsed.query, context, request);
    Ok(switched.unwrap_or_else(Refused::into_response))
}

fn switch(
    pod: Pod,
    query: &Query,
    context: Context,
    mut request: Request,
) -> Result<Response, Refused> {
    let asked = upgrade::asked(request.method(), request.headers())?;
    let protocol = asked.protocol(WEBSOCKET, SPDY)?;
    let ports = match asked {
        Asked::WebSocket(..) if protocol != TUNNELED => ports(query)?,
        _ => Vec::new(),
    };
    let connection = upgrade::connection(&mut request)?;
    let serve = move |asked, io, early: Bytes| async move {
        match asked {
            Asked::Spdy(_) => over_spdy::run(io, &early, pod).await,
            Asked::WebSocket(..) if protocol == TUNNELED => {
                websocket::carry(io, &early, |inner| over_spdy::run(inner, b"", pod)).await;
            }
            Asked::WebSocket(..) => {
                let is_base64 = protocol.contains("base64.");
                over_websocket::run(io, &early, is_base64, &ports, pod).await;
            }
        }
    };
    Ok(upgrade::switch(connection, asked, protocol, context, serve))
}

/// Parses the ports in the query like upstream. Only WebSocket channels need them.
fn ports(query: &Query) -> Result<Vec<u16>, Refused> {
    let refuse = |why: String| Refused::text(StatusCode::BAD_REQUEST, &why);
    let mut ports = Vec::new();
    for text in query.all("ports").flat_map(|text| text.split(',')) {
        let port: u16 = text
            .parse()
            .map_err(|error| refuse(format!("unable to parse {text:?} as a port: {error}")))?;
        if port == 0 {
            return Err(refuse(format!("port {text:?} must be > 0")));
        }
        ports.push(port);
    }
    match ports.len() {
        0 => Err(refuse("query parameter \"port\" is required".to_owned())),
        1..=PORTS => Ok(ports),
        _ => Err(refuse(format!(
            "at most {PORTS} ports can be forwarded at once"
        ))),
    }
}
