//! HTTP and HTTPS probes: a single GET request on a new connection, as a kubelet sends it.
//!
//! No client library is used, because a response must count even if the server closes the
//! connection abruptly. Redirects within the same host are followed. A redirect to another host
//! counts as a success with a warning.

mod response;

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use kontiki_apimachinery::version::{MINOR, PROBE_USER_AGENT};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::{Instant, timeout_at};
use url::Url;

use self::response::Response;
use super::check::{connect, join_host_port, port};
use super::{Error, tls};

pub(super) const MAX_REDIRECTS: usize = 10;
/// A body is given up this long before the probe times out, so that the status still counts.
const BODY_MARGIN: Duration = Duration::from_millis(100);
/// How long a hook waits for the body of its response.
const HOOK_BODY_TIMEOUT: Duration = Duration::from_secs(30);

struct Request {
    url: Url,
    /// The value of the `Host` header.
    host: String,
    user_agent: String,
    /// The other headers, by their canonical names.
    headers: BTreeMap<String, Vec<String>>,
    /// The kubelet calls hooks with Go's default client, which accepts gzip and does not ask the
    /// server to close the connection.
    is_hook: bool,
}

/// Runs an HTTP probe, which its caller ends after `timeout`. A success may come with a warning.
pub async fn probe(
    container: &Container,
    ip: &str,
    action: &HTTPGetAction,
    timeout: Duration,
) -> Result<Option<String>, Error> {
    let deadline = Instant::now() + timeout.saturating_sub(BODY_MARGIN);
    let request = Request::new(container, ip, action, PROBE_USER_AGENT)?;
    let response = follow_redirects(request, Some(deadline)).await?;
    match response.code {
        200..300 => Ok(None),
        300..400 => {
            Ok(Some(format!("Probe terminated redirects, Response body: {}", response.body())))
        }
        code => Err(Error::HttpStatus(code)),
    }
}

/// Calls a lifecycle hook. Any response is a success. As upstream, a hook that asks for HTTPS is
/// repeated in plain text, without credentials, if the server does not speak TLS.
pub async fn call(container: &Container, ip: &str, action: &HTTPGetAction) -> Result<(), Error> {
    let request = Request::of_hook(container, ip, action)?;
    match follow_redirects(request, None).await {
        Err(Error::Get(_, cause)) if tls::is_plain_text_server(&cause) => {
            let plain = HTTPGetAction { scheme: None, ..action.clone() };
            let mut request = Request::of_hook(container, ip, &plain)?;
            request.headers.remove("Authorization");
            follow_redirects(request, None).await.map(drop)
        }
        outcome => outcome.map(drop),
    }
}

/// The first response that is not a redirect within the host.
async fn follow_redirects(
    mut request: Request,
    body_deadline: Option<Instant>,
) -> Result<Response, Error> {
    let has_referer = request.headers.contains_key("Referer");
    for _ in 0..MAX_REDIRECTS {
        let response = get(&request, body_deadline)
            .await
            .map_err(|error| Error::Get(request.url.clone(), Box::new(error)))?;
        let is_redirect = matches!(response.code, 301 | 302 | 303 | 307 | 308);
        let Some(location) =
            response.location.as_deref().filter(|it| is_redirect && !it.is_empty())
        else {
            return Ok(response);
        };
        let next = request.url.join(location);
        let next = next.map_err(|error| Error::InvalidUrl(location.to_owned(), error))?;
        if next.host_str() != request.url.host_str() {
            return Ok(response);
        }
        // A `Host` header of the probe only survives relative redirects.
        if Url::parse(location).is_ok() {
            next[url::Position::BeforeHost..url::Position::AfterPort].clone_into(&mut request.host);
        }
        if !has_referer {
            request.headers.remove("Referer");
            if (request.url.scheme(), next.scheme()) != ("https", "http") {
                request.headers.insert("Referer".to_owned(), vec![request.url.to_string()]);
            }
        }
        request.url = next;
    }
    Err(Error::TooManyRedirects(request.url))
}

impl Request {
    fn new(
        container: &Container,
        ip: &str,
        action: &HTTPGetAction,
        user_agent: &str,
    ) -> Result<Self, Error> {
        let host = action.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(ip);
        let address = join_host_port(host, port(container, &action.port)?);
        let scheme = if action.scheme.as_deref() == Some("HTTPS") { "https" } else { "http" };
        let path = action.path.as_deref().unwrap_or("").trim_start_matches('/');
        let url = format!("{scheme}://{address}/{path}");
        let url = Url::parse(&url).map_err(|error| Error::InvalidUrl(url, error))?;

        let mut headers: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for header in action.http_headers.iter().flatten() {
            let value = header.value.replace(['\r', '\n'], " ").trim().to_owned();
            headers.entry(canonical_name(&header.name)).or_default().push(value);
        }
        let mut take_first = |name: &str| headers.remove(name)?.into_iter().next();
        let host = take_first("Host").filter(|host| !host.is_empty()).unwrap_or(address);
        let user_agent = take_first("User-Agent").unwrap_or_else(|| user_agent.to_owned());
        // The request has no body.
        for name in ["Content-Length", "Transfer-Encoding", "Trailer"] {
            headers.remove(name);
        }
        let accept = headers.entry("Accept".to_owned()).or_insert_with(|| vec!["*/*".to_owned()]);
        if accept.first().is_some_and(String::is_empty) {
            accept.clear();
        }
        Ok(Self { url, host, user_agent, headers, is_hook: false })
    }

    fn of_hook(container: &Container, ip: &str, action: &HTTPGetAction) -> Result<Self, Error> {
        let user_agent = format!("kube-lifecycle/1.{MINOR}");
        Ok(Self { is_hook: true, ..Self::new(container, ip, action, &user_agent)? })
    }

    /// The request with its headers in Go's order.
    fn encode(&self) -> String {
        let path = &self.url[url::Position::BeforePath..url::Position::AfterQuery];
        let mut text = format!("GET {path} HTTP/1.1\r\nHost: {}\r\n", self.host);
        if !self.user_agent.is_empty() {
            text.push_str(&format!("User-Agent: {}\r\n", self.user_agent));
        }
        for (name, values) in &self.headers {
            text.extend(values.iter().map(|value| format!("{name}: {value}\r\n")));
        }
        let connection = self.headers.get("Connection").and_then(|values| values.first());
        let says = |token: &str| connection.is_some_and(|it| it.to_lowercase().contains(token));
        let is_upgrade = says("upgrade") && self.headers.contains_key("Upgrade");
        if !(self.is_hook || is_upgrade || says("close")) {
            text.push_str("Connection: close\r\n");
        }
        let has = |name: &str| self.headers.contains_key(name);
        if self.is_hook && !has("Accept-Encoding") && !has("Range") {
            text.push_str("Accept-Encoding: gzip\r\n");
        }
        text + "\r\n"
    }
}

/// A header's name as Go sends it: `x-api-KEY` becomes `X-Api-Key`.
fn canonical_name(name: &str) -> String {
    let mut begins_word = true;
    let letters = name.chars().filter(|letter| !letter.is_control()).map(|letter| {
        let is_first = std::mem::replace(&mut begins_word, letter == '-');
        if is_first { letter.to_ascii_uppercase() } else { letter.to_ascii_lowercase() }
    });
    letters.collect()
}

async fn get(request: &Request, body_deadline: Option<Instant>) -> Result<Response, Error> {
    let host = request.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let stream = connect(host, request.url.port_or_known_default().unwrap_or(80)).await?;
    if request.url.scheme() == "https" {
        exchange(tls::handshake(stream, host).await?, request, body_deadline).await
    } else {
        exchange(stream, request, body_deadline).await
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &Request,
    body_deadline: Option<Instant>,
) -> Result<Response, Error> {
    stream.write_all(request.encode().as_bytes()).await?;
    stream.flush().await?;
    let mut response = Response::read_head(&mut stream).await?;
    let deadline = body_deadline.unwrap_or_else(|| Instant::now() + HOOK_BODY_TIMEOUT);
    // The status counts even if the body never ends.
    let _ = timeout_at(deadline, response.read_body(&mut stream)).await;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use kontiki_base::task::{TaskKind, spawn};
    use serde_json::json;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    /// A server whose response depends on the path.
    async fn server() -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(spawn(TaskKind::Listener, async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = vec![0; 8192];
                let n = stream.read(&mut head).await.unwrap();
                let head = String::from_utf8_lossy(&head[..n]).into_owned();
                let response = match head.split(' ').nth(1).unwrap_or_default() {
                    "/refer" => "302 Found\r\nLocation: /referred\r\n\r\n",
                    "/referred" if head.contains("/refer\r\n") => "200 OK\r\n\r\n",
                    "/good" => "200 OK\r\n\r\n",
                    "/moved" => "302 Found\r\nLocation: /good\r\n\r\n",
                    "/worse" => "301 Moved Permanently\r\nlocation: bad\r\n\r\n",
                    "/away" => "302 Found\r\nLocation: http://elsewhere.example/\r\n\r\n",
                    "/round" => "302 Found\r\nLocation: /round\r\n\r\n",
                    _ => "500 Internal Server Error\r\n\r\n",
                };
                let response = format!("HTTP/1.1 {response}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        }));
        port
    }

    #[tokio::test]
    async fn redirects_are_followed_within_the_host() {
        let port = server().await;
        let container = Container::default();
        let get = async |path: &str| {
            let action = json!({"path": path, "port": port});
            let action = serde_json::from_value(action).unwrap();
            let outcome = probe(&container, "127.0.0.1", &action, Duration::from_secs(60)).await;
            outcome.map_err(|error| error.to_string())
        };
        assert_eq!(get("/good").await, Ok(None));
        assert_eq!(get("moved").await, Ok(None));
        assert_eq!(get("/refer").await, Ok(None));
        assert!(get("/away").await.unwrap().unwrap().contains("terminated"));
        let failed = "HTTP probe failed with statuscode: 500";
        assert_eq!(get("/worse").await.unwrap_err(), failed);
        assert!(get("/round").await.unwrap_err().contains("10 redirects"));
        let action = json!({"path": "/bad", "port": port});
        let action = serde_json::from_value(action).unwrap();
        call(&container, "127.0.0.1", &action).await.unwrap();
    }

    #[tokio::test]
    async fn only_hooks_fall_back_to_plain_text() {
        let action = json!({"path": "/good", "port": server().await, "scheme": "HTTPS"});
        let action = serde_json::from_value(action).unwrap();
        let container = Container::default();
        call(&container, "127.0.0.1", &action).await.unwrap();
        assert!(probe(&container, "127.0.0.1", &action, Duration::from_secs(60)).await.is_err());
    }

    #[test]
    fn request_has_the_kubelets_headers() {
        let encoded = |headers: &[(&str, &str)]| {
            let headers: Vec<_> =
                headers.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
            let action = json!({"path": "/a?b", "port": 80, "httpHeaders": headers});
            let action = serde_json::from_value(action).unwrap();
            let request = Request::new(&Container::default(), "fd00::1", &action, "agent").unwrap();
            request.encode().replace("\r\n", "|")
        };
        assert_eq!(
            encoded(&[]),
            "GET /a?b HTTP/1.1|Host: [fd00::1]:80|User-Agent: agent|Accept: */*|Connection: close||"
        );
        let custom =
            [("x-KEY", "1\r\n2"), ("accept", ""), ("User-Agent", ""), ("host", "web"), ("A", "")];
        assert_eq!(
            encoded(&custom),
            "GET /a?b HTTP/1.1|Host: web|A: |X-Key: 1  2|Connection: close||"
        );
    }

    #[test]
    fn hook_has_the_kubelets_headers() {
        let action = json!({"port": 80, "httpHeaders": [{"name": "x-b", "value": "3"}]});
        let action = serde_json::from_value(action).unwrap();
        let request = Request::of_hook(&Container::default(), "192.0.2.1", &action).unwrap();
        let expected = format!(
            "GET / HTTP/1.1|Host: 192.0.2.1:80|User-Agent: kube-lifecycle/1.{MINOR}|Accept: */*|\
             X-B: 3|Accept-Encoding: gzip||"
        );
        assert_eq!(request.encode().replace("\r\n", "|"), expected);
    }
}
