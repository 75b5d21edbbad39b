//! The `portforward` subresource: authorizes the request, negotiates the protocol, and dials the
//! pod through its node.

use std::sync::Arc;

use axum::extract::Request;
use bytes::Bytes;
use http::StatusCode;
use kontiki_apiserver::{ApiServer, Context, NodeRequest, NodeStreamRequest, PodPort, Target};
use kontiki_base::status::Status;
use kontiki_base::tunnel::Tunnel;
use kontiki_streaming::port_forward::{Dial, over_spdy, over_websocket};
use kontiki_streaming::websocket;

use super::upgrade::{self, Rejection, UpgradeRequest};
use crate::encoding::respond::Response;
use crate::routing::query::Query;
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

/// The WebSocket subprotocol that tunnels SPDY.
const SPDY_TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// The supported WebSocket protocols.
const WEBSOCKET_PROTOCOLS: &[&str] =
    &[SPDY_TUNNEL, "v4.channel.k8s.io", "v4.base64.channel.k8s.io", ""];
/// The supported stream protocols over SPDY.
const SPDY_PROTOCOLS: &[&str] = &["portforward.k8s.io"];
/// The maximum number of ports over one WebSocket, which has 256 channels: two for each port.
const MAX_PORTS: usize = 127;

/// Dials the ports of a pod through the agent of its node.
#[derive(Clone)]
struct PodDialer {
    api: ApiServer,
    user: String,
    node: String,
    uid: String,
}

impl Dial for PodDialer {
    async fn dial(&self, port: u16) -> Result<Tunnel, Status> {
        let request = NodeStreamRequest {
            node: self.node.clone(),
            request: NodeRequest::PortForward(PodPort { pod_uid: self.uid.clone(), port }),
        };
        self.api.connect_node(&self.user, request).await.map_err(|mut status| {
            status.message = format!(
                "error forwarding port {port} to pod {}, uid : {}",
                self.uid, status.message
            );
            status
        })
    }
}

pub async fn serve(
    state: &Arc<AppState>,
    target: &Target,
    parsed: &ParsedRequest,
    context: Context,
    request: Request,
) -> Result<Response, Status> {
    let verb = parsed.verb(request.method());
    // Admission gets the ports if they are valid. Invalid ones are rejected later, in the same
    // order as upstream.
    let requested_ports = parse_ports(&parsed.query).unwrap_or_default();
    let on_node = state.api.port_forward(&context, target, verb, &requested_ports).await?;
    let NodeRequest::PortForward(PodPort { pod_uid, .. }) = on_node.request else {
        return Err(Status::internal("expected a port-forward request for the node"));
    };
    let dialer = PodDialer {
        api: state.api.clone(),
        user: context.user.name.clone(),
        node: on_node.node,
        uid: pod_uid,
    };
    Ok(switch(dialer, &parsed.query, context, request).unwrap_or_else(Rejection::into_response))
}

fn switch(
    dialer: PodDialer,
    query: &Query,
    context: Context,
    mut request: Request,
) -> Result<Response, Rejection> {
    let requested = upgrade::parse(request.method(), request.headers())?;
    let protocol = requested.protocol(WEBSOCKET_PROTOCOLS, SPDY_PROTOCOLS)?;
    let ports = match requested {
        UpgradeRequest::WebSocket(..) if protocol != SPDY_TUNNEL => parse_ports(query)?,
        _ => Vec::new(),
    };
    let connection = upgrade::connection(&mut request)?;
    let serve = move |requested, io, buffered: Bytes| async move {
        match requested {
            UpgradeRequest::Spdy(_) => over_spdy::run(io, &buffered, dialer).await,
            UpgradeRequest::WebSocket(..) if protocol == SPDY_TUNNEL => {
                websocket::tunnel(io, &buffered, |inner| over_spdy::run(inner, b"", dialer)).await;
            }
            UpgradeRequest::WebSocket(..) => {
                let is_base64 = protocol.contains("base64.");
                over_websocket::run(io, &buffered, is_base64, &ports, dialer).await;
            }
        }
    };
    Ok(upgrade::switch(connection, requested, protocol, context, serve))
}

/// Parses the ports in the query like upstream. Only WebSocket channels need them.
fn parse_ports(query: &Query) -> Result<Vec<u16>, Rejection> {
    let reject = |message: String| Rejection::text(StatusCode::BAD_REQUEST, &message);
    let mut ports = Vec::new();
    for text in query.all("ports").flat_map(|text| text.split(',')) {
        let port: u16 = text
            .parse()
            .map_err(|error| reject(format!("unable to parse {text:?} as a port: {error}")))?;
        if port == 0 {
            return Err(reject(format!("port {text:?} must be > 0")));
        }
        ports.push(port);
    }
    match ports.len() {
        0 => Err(reject("query parameter \"port\" is required".to_owned())),
        1..=MAX_PORTS => Ok(ports),
        _ => Err(reject(format!("at most {MAX_PORTS} ports can be forwarded at once"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_parsed_like_upstream() {
        let ports = |text: &str| parse_ports(&Query::parse(Some(text)).unwrap());
        assert_eq!(ports("ports=80&ports=81,82").unwrap(), [80, 81, 82]);
        for bad in ["", "ports=", "ports=0", "ports=65536", "ports=a", "ports=80,"] {
            assert!(ports(bad).is_err(), "{bad}");
        }
        let many = vec!["ports=1"; MAX_PORTS + 1].join("&");
        assert!(ports(&many).is_err());
    }
}
