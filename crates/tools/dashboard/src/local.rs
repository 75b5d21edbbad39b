//! The server behind `kontiki dashboard`. It serves the page on a loopback port and adds the
//! kubeconfig's credentials to the page's requests, so the browser needs neither the cluster's CA
//! nor a client certificate.
//!
//! Other users of the machine and other web sites can reach the port too. So nothing but the assets
//! is served without the session's token, which is a header and never a cookie, and requests for
//! another host name or from another origin are refused.

mod login;
mod peer;
mod upstream;

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::Method;
use http::header::{AUTHORIZATION, HOST, HeaderMap, ORIGIN};
use http::uri::Authority;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::config::ClientConfig;
use kontiki_rest::pages;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use self::login::Login;
use self::upstream::Upstream;
use crate::endpoints::Endpoints;
use crate::session::{self, Viewer};
use crate::{ROOT, assets, respond};

/// A browser opens six connections, not counting WebSockets.
const MAX_CONNECTIONS: usize = 256;
/// How long a connection may be idle, or take for the headers of a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after a failure to accept a connection, such as a lack of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A dashboard on a port of this machine.
pub struct LocalDashboard {
    listener: TcpListener,
    state: Arc<State>,
    user: String,
}

struct State {
    address: SocketAddr,
    /// The kubeconfig's context, by which the page names the cluster.
    context: String,
    /// The URL of the API server when the command started.
    server: String,
    namespace: String,
    login: Login,
    upstream: Upstream,
    endpoints: Endpoints,
}

/// The links that log a browser in. Each works once.
pub struct Links {
    address: SocketAddr,
    code: watch::Receiver<String>,
}

impl Links {
    pub fn current(&mut self) -> String {
        let code = self.code.borrow_and_update();
        format!("http://{}{ROOT}#login={}", self.address, *code)
    }

    /// Waits until the current link has been used, and returns its successor; `None` if the
    /// dashboard has ended.
    pub async fn after_use(&mut self) -> Option<String> {
        self.code.changed().await.ok()?;
        Some(self.current())
    }
}

impl LocalDashboard {
    /// Checks that the cluster accepts the credentials, and binds the port; 0 picks a free one.
    /// Only processes of the users in `allowed_uids` can log in.
    pub async fn bind(
        config: ClientConfig,
        context: String,
        namespace: String,
        port: u16,
        allowed_uids: Vec<u32>,
    ) -> Result<Self> {
        let server = config.server.clone();
        let upstream = Upstream::new(config)?;
        let viewer =
            Viewer::identify(&upstream).await.map_err(|status| anyhow::anyhow!(status.message))?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.with_context(|| {
            format!("cannot listen on port {port} (choose another port with --port)")
        })?;
        let state = Arc::new(State {
            address: listener.local_addr()?,
            context,
            server,
            namespace,
            login: Login::new(allowed_uids),
            upstream,
            endpoints: Endpoints::default(),
        });
        Ok(Self { listener, state, user: viewer.username })
    }

    /// The name by which the cluster knows the viewer.
    pub fn user(&self) -> &str {
        &self.user
    }

    pub fn links(&self) -> Links {
        Links { address: self.state.address, code: self.state.login.codes() }
    }

    /// Serves until it is dropped.
    pub async fn serve(self) {
        futures::future::join(self.accept(), self.state.upstream.follow()).await;
    }

    async fn accept(&self) {
        let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        while let Ok(permit) = connections.clone().acquire_owned().await {
            let Ok((stream, peer)) = self.listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            };
            let state = self.state.clone();
            spawn(TaskKind::Connection, async move {
                serve_connection(state, stream, peer).await;
                drop(permit);
            });
        }
    }
}

async fn serve_connection(state: Arc<State>, stream: TcpStream, peer: SocketAddr) {
    // Watch events are small and must be sent immediately.
    let _ = stream.set_nodelay(true);
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        let state = state.clone();
        async move {
            let outcome = state.serve(request.map(Body::new), peer).await;
            Ok::<_, Infallible>(outcome.unwrap_or_else(|status| respond::error(&status)))
        }
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    // A browser that closes a connection is no error worth reporting.
    let _ = connection.await;
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LoginRequest {
    code: String,
}

impl State {
    async fn serve(&self, mut request: Request, peer: SocketAddr) -> Result<Response, Status> {
        check_origin(request.headers())?;
        let token = take_token(request.headers_mut());
        let is_logged_in = token.is_some_and(|token| self.login.accepts(&token));
        let endpoint = crate::endpoint_of(&request).map(str::to_owned);
        let is_api = matches!(
            request.uri().path().split('/').nth(1),
            Some("api" | "apis" | "findings" | "releases" | "version" | "volumebackups")
        );
        let answer = match endpoint.as_deref() {
            None if !is_api => return Ok(assets::serve(&request)),
            Some("login") => {
                let LoginRequest { code } = respond::read_json(request).await?;
                let owner = || peer::owner(peer, self.address);
                json!({"token": self.login.redeem(&code, owner)?})
            }
            Some("session") => {
                respond::require_method(&request, &Method::GET)?;
                self.session(is_logged_in).await?
            }
            _ if !is_logged_in => {
                let message =
                    "not logged in. Open the newest link that `kontiki dashboard` printed.";
                return Err(Status::new(Reason::Unauthorized, message));
            }
            None => return self.upstream.forward(request).await,
            Some("health") => {
                respond::require_method(&request, &Method::GET)?;
                match self.upstream.health().await {
                    // A gateway does not speak gRPC, but passes the endpoint on to a replica.
                    Err(status) if status.reason == Reason::MethodNotAllowed => {
                        return self.upstream.forward(request).await;
                    }
                    outcome => outcome?,
                }
            }
            Some(_) => {
                let transport = Box::new(self.upstream.clone());
                let namespace = &self.namespace;
                self.endpoints.serve(request, transport, Some(namespace)).await?
            }
        };
        Ok(respond::json(Ok(answer)))
    }

    async fn session(&self, is_logged_in: bool) -> Result<Value, Status> {
        if !is_logged_in {
            return Ok(session::describe("link", None, "default"));
        }
        match Viewer::identify(&self.upstream).await {
            // Not reported as `Unauthorized`, because logging in with a new link would not help.
            Err(status) if status.reason == Reason::Unauthorized => {
                let message = "the cluster no longer accepts the kubeconfig's credentials. Renew \
                               them, and run `kontiki dashboard` again.";
                Err(Status::new(Reason::ServiceUnavailable, message))
            }
            viewer => {
                let mut answer = session::describe("link", Some(&viewer?), &self.namespace);
                answer["cluster"] = json!(self.context);
                answer["server"] = json!(self.server);
                Ok(answer)
            }
        }
    }
}

/// Refuses a site whose name resolves to this machine (DNS rebinding), and requests that another
/// origin has started. The port may differ from the listener's, as it does behind `ssh -L`.
fn check_origin(headers: &HeaderMap) -> Result<(), Status> {
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let is_loopback = |it: Authority| matches!(it.host(), "127.0.0.1" | "localhost" | "[::1]");
    let is_own = |origin: &http::HeaderValue| *origin == format!("http://{host}");
    if host.parse().is_ok_and(is_loopback) && headers.get(ORIGIN).is_none_or(is_own) {
        return Ok(());
    }
    let message = "the dashboard only accepts requests from its own page, at 127.0.0.1 or \
        localhost";
    Err(Status::new(Reason::Forbidden, message))
}

/// Removes the session's token from a request, so that it is never forwarded.
fn take_token(headers: &mut HeaderMap) -> Option<String> {
    let in_websocket = pages::take_websocket_token(headers);
    let header = headers.remove(AUTHORIZATION);
    let bearer = header.and_then(|it| Some(it.to_str().ok()?.strip_prefix("Bearer ")?.to_owned()));
    bearer.or(in_websocket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_and_origins_are_refused() {
        for (host, origin, is_allowed) in [
            ("127.0.0.1:8000", None, true),
            ("localhost:9000", Some("http://localhost:9000"), true),
            ("[::1]:8000", Some("http://[::1]:8000"), true),
            ("", None, false),
            ("example.com:8000", Some("http://example.com:8000"), false),
            ("localhost.example.com", None, false),
            ("127.0.0.1:8000", Some("http://127.0.0.1:8001"), false),
            ("127.0.0.1:8000", Some("null"), false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            headers.extend(origin.map(|origin| (ORIGIN, origin.parse().unwrap())));
            assert_eq!(check_origin(&headers).is_ok(), is_allowed, "{host} {origin:?}");
        }
    }
}
