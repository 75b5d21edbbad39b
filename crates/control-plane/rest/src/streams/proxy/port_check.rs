//! Checks a pod's port for `kontiki explain`. A proxied request would not do: it sends HTTP to
//! programs that expect another protocol, and its errors look like the pod's own responses.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use http::header::{HOST, HeaderValue, USER_AGENT};
use http::{Method, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use kontiki_apimachinery::port_check::{
    CONNECT, HEAD, LISTENERS_PATH, Outcome, PARAMETER, PortCheck, TIMEOUT,
};
use kontiki_apiserver::{Context, NodeRequest, NodeStreamRequest, ProxyRoute, ProxyTarget, Target};
use kontiki_base::status::Status;
use kontiki_base::task::TaskKind;
use serde_json::json;
use tokio::time::{Instant, timeout, timeout_at};

use crate::encoding::respond::{self, Response};
use crate::reverse_proxy;
use crate::state::AppState;

/// How long the agent has to list a pod's listening sockets.
const LISTENERS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the agent has to show that it responds, after a check has timed out.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_LISTENERS_BYTES: usize = 64 * 1024;

/// The caller must have authorized the request.
pub(super) async fn serve(
    state: &AppState,
    context: &Context,
    target: &Target,
    backend: &ProxyTarget,
    mode: &str,
) -> Result<Response, Status> {
    let ("pods", ProxyRoute::Node(NodeStreamRequest { node, request: NodeRequest::DialPod(pod) })) =
        (target.kind.plural(), &backend.route)
    else {
        return Err(Status::bad_request(format!("{PARAMETER}: only a pod can be checked")));
    };
    if ![CONNECT, HEAD].contains(&mode) {
        return Err(Status::bad_request(format!("{PARAMETER}: expected {CONNECT} or {HEAD}")));
    }
    let mut outcome = check(state, context, backend, node, mode == HEAD).await;
    // The server's own connection to the pod of a stock kubelet does not pass through an agent.
    if outcome == Outcome::TimedOut && !state.api.runs_stock_kubelet(node) {
        outcome = attribute_timeout(get_from_agent(state, context, node, "/healthz")).await;
    }
    // The right to the proxy may cover a single port, and never those on the loopback interface.
    let listeners = if outcome == Outcome::Refused && state.api.may_forward_ports(context, target) {
        let listing = listeners(state, context, node, &pod.pod_uid);
        timeout(LISTENERS_TIMEOUT, listing).await.ok().flatten()
    } else {
        None
    };
    let body = json!(PortCheck { outcome, listeners }).to_string();
    Ok(respond::with_body(StatusCode::OK, "application/json", body.into()))
}

async fn check(
    state: &AppState,
    context: &Context,
    backend: &ProxyTarget,
    node: &str,
    sends_request: bool,
) -> Outcome {
    let deadline = Instant::now() + TIMEOUT;
    let stream = match timeout_at(deadline, state.api.dial_proxy(&context.user.name, backend)).await
    {
        Ok(Ok(stream)) => stream,
        Ok(Err(status)) => return dial_failure(status.message),
        Err(_) => return dial_timeout(state.api.runs_stock_kubelet(node)),
    };
    if !sends_request {
        return Outcome::Connected;
    }
    let response =
        reverse_proxy::send_http1(stream, new_request(Method::HEAD), TaskKind::Connection);
    match timeout_at(deadline, response).await {
        Ok(Ok(response)) => Outcome::Answered { status: response.status().as_u16() },
        Ok(Err(error)) => Outcome::ProtocolError { message: error.to_string() },
        Err(_) => Outcome::TimedOut,
    }
}

/// An agent dials from the pod's own node. The pod of a stock kubelet is dialed from the replica,
/// which may have no route to it or be blocked by a NetworkPolicy.
fn dial_timeout(is_stock_kubelet: bool) -> Outcome {
    if !is_stock_kubelet {
        return Outcome::TimedOut;
    }
    let message = "the pod's node runs a stock kubelet, and the API server's own connection timed \
                   out. The server may have no route to the pod.";
    Outcome::Unreachable { message: message.to_owned() }
}

/// A frozen agent keeps its session for a while, so a time-out is only the pod's if the agent
/// answers another request.
async fn attribute_timeout<T>(agent_response: impl Future<Output = Option<T>>) -> Outcome {
    match timeout(HEALTH_TIMEOUT, agent_response).await {
        Ok(Some(_)) => Outcome::TimedOut,
        Ok(None) | Err(_) => Outcome::Unreachable {
            message: "the agent of the pod's node does not respond".to_owned(),
        },
    }
}

/// Agents report the error of a connection only as text.
fn dial_failure(message: String) -> Outcome {
    if message.contains("dial tcp ") && message.contains("Connection refused") {
        Outcome::Refused
    } else if message.contains("service: tls: ") {
        Outcome::ProtocolError { message }
    } else {
        Outcome::Unreachable { message }
    }
}

/// `None` if the node does not report them, like a stock kubelet or an older agent.
async fn listeners(
    state: &AppState,
    context: &Context,
    node: &str,
    pod_uid: &str,
) -> Option<Vec<SocketAddr>> {
    let path = format!("{LISTENERS_PATH}{pod_uid}");
    let response = get_from_agent(state, context, node, &path).await?;
    if response.status() != StatusCode::OK {
        return None;
    }
    let body = Limited::new(response.into_body(), MAX_LISTENERS_BYTES).collect().await.ok()?;
    serde_json::from_slice(&body.to_bytes()).ok()
}

async fn get_from_agent(
    state: &AppState,
    context: &Context,
    node: &str,
    path: &str,
) -> Option<http::Response<Incoming>> {
    let to_agent = NodeStreamRequest { node: node.to_owned(), request: NodeRequest::Http };
    let agent = ProxyTarget { route: ProxyRoute::Node(to_agent), is_tls: false };
    let mut request = new_request(Method::GET);
    *request.uri_mut() = path.parse().ok()?;
    super::send(state, context, &agent, request).await.ok()
}

/// A request for `/`. It has none of the client's headers.
fn new_request(method: Method) -> http::Request<Body> {
    let mut request = http::Request::new(Body::empty());
    *request.method_mut() = method;
    request.headers_mut().insert(HOST, HeaderValue::from_static("localhost"));
    request.headers_mut().insert(USER_AGENT, HeaderValue::from_static("kontiki-explain"));
    request
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn timeout_is_blamed_on_the_pod_only_if_its_agent_responds() {
        assert_eq!(attribute_timeout(ready(Some(()))).await, Outcome::TimedOut);
        let frozen = attribute_timeout(pending::<Option<()>>()).await;
        assert!(matches!(frozen, Outcome::Unreachable { .. }));
    }

    #[test]
    fn failure_on_the_way_to_the_pod_is_not_blamed_on_it() {
        let failure = |text: &str| dial_failure(format!("error trying to reach service: {text}"));
        let refused = "dial tcp 10.244.1.2:80: Connection refused (os error 111)";
        assert_eq!(failure(refused), Outcome::Refused);
        let unrouted = "dial tcp 10.244.1.2:80: Network is unreachable (os error 101)";
        assert!(matches!(failure(unrouted), Outcome::Unreachable { .. }));
        assert_eq!(dial_timeout(false), Outcome::TimedOut);
        assert!(matches!(dial_timeout(true), Outcome::Unreachable { .. }));
    }
}
