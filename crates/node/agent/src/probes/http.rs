//! HTTP and HTTPS probes: a single GET request on a new connection, as a kubelet sends it.
//!
//! No client library is used, because a response must count even if the server closes the
//! connection abruptly. Redirects are followed within the same host. One to another host is a
//! success with a warning.

use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use kontiki_apimachinery::version::PROBE_USER_AGENT;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use url::Url;

use super::check::{connect, port};
use super::{Error, tls};

const MAX_RESPONSE_BYTES: u64 = 10 * 1024;
pub(super) const MAX_REDIRECTS: usize = 10;

struct HttpResponse {
    code: u16,
    location: Option<String>,
}

/// Runs an HTTP probe. A success may come with a warning.
pub async fn probe(
    container: &Container,
    ip: &str,
    action: &HTTPGetAction,
) -> Result<Option<String>, Error> {
    let first = target(container, ip, action)?;
    let mut url = first.clone();
    for _ in 0..MAX_REDIRECTS {
        let response = get(&url, action).await?;
        let next = response.location.as_deref().map(|to| url.join(to));
        match (response.code, next) {
            (301 | 302 | 303 | 307 | 308, Some(Ok(next))) => {
                if next.host_str() != first.host_str() {
                    return Ok(Some("Probe terminated redirects".to_owned()));
                }
                url = next;
            }
            (200..400, _) => return Ok(None),
            (code, _) => return Err(Error::HttpStatus(code)),
        }
    }
    Err(Error::TooManyRedirects(url))
}

/// Calls a lifecycle hook. Any response is a success.
pub async fn call(container: &Container, ip: &str, action: &HTTPGetAction) -> Result<(), Error> {
    let url = target(container, ip, action)?;
    get(&url, action).await.map(drop)
}

fn target(container: &Container, ip: &str, action: &HTTPGetAction) -> Result<Url, Error> {
    let host = action.host.as_deref().filter(|host| !host.is_empty());
    let host = match host.unwrap_or(ip) {
        "" => "127.0.0.1".to_owned(),
        v6 if v6.contains(':') => format!("[{v6}]"),
        host => host.to_owned(),
    };
    let port = port(container, &action.port)?;
    let scheme = match action.scheme.as_deref() {
        Some("HTTPS") => "https",
        _ => "http",
    };
    let path = action.path.as_deref().unwrap_or("").trim_start_matches('/');
    let url = format!("{scheme}://{host}:{port}/{path}");
    Url::parse(&url).map_err(|error| Error::InvalidUrl(url, error))
}

async fn get(url: &Url, action: &HTTPGetAction) -> Result<HttpResponse, Error> {
    let with_url = |error| Error::Get(url.clone(), Box::new(error));
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_or_known_default().unwrap_or(80);
    let stream = connect(host, port).await.map_err(with_url)?;
    let request = request(url, action);
    if url.scheme() == "https" {
        let stream = tls::handshake(stream, host).await.map_err(with_url)?;
        exchange(stream, &request).await.map_err(with_url)
    } else {
        exchange(stream, &request).await.map_err(with_url)
    }
}

fn request(url: &Url, action: &HTTPGetAction) -> String {
    let path = &url[url::Position::BeforePath..url::Position::AfterQuery];
    let host = &url[url::Position::BeforeHost..url::Position::AfterPort];
    let mut request = format!("GET {path} HTTP/1.1\r\n");
    let headers = action.http_headers.as_deref().unwrap_or_default();
    let is_given = |name: &str| headers.iter().any(|it| it.name.eq_ignore_ascii_case(name));
    for (name, value) in [("Host", host), ("User-Agent", PROBE_USER_AGENT), ("Accept", "*/*")] {
        if !is_given(name) {
            request.push_str(&format!("{name}: {value}\r\n"));
        }
    }
    for header in headers {
        let clean = |text: &str| text.replace(['\r', '\n'], " ");
        let (name, value) = (clean(&header.name), clean(&header.value));
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str("Connection: close\r\n\r\n");
    request
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
) -> Result<HttpResponse, Error> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut head = Vec::new();
    let mut limited = stream.take(MAX_RESPONSE_BYTES);
    while !head.windows(4).any(|end| end == b"\r\n\r\n") {
        match limited.read_buf(&mut head).await {
            Ok(0) => break,
            Ok(_) => {}
            // The status line is enough.
            Err(_) if head.contains(&b'\n') => break,
            Err(error) => return Err(error.into()),
        }
    }
    read(&String::from_utf8_lossy(&head)).ok_or(Error::MalformedResponse)
}

fn read(head: &str) -> Option<HttpResponse> {
    let mut lines = head.lines();
    let status_line = lines.next()?.strip_prefix("HTTP/")?;
    let code = status_line.split(' ').nth(1)?.parse().ok()?;
    let mut headers =
        lines.take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(':'));
    let location = headers.find(|(name, _)| name.eq_ignore_ascii_case("location"));
    Some(HttpResponse { code, location: location.map(|(_, value)| value.trim().to_owned()) })
}

#[cfg(test)]
mod tests {
    use kontiki_base::task::{TaskKind, spawn};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;

    /// A server whose response depends on the path.
    async fn server() -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        drop(spawn(TaskKind::Listener, async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = vec![0; 1024];
                let n = stream.read(&mut head).await.unwrap();
                let head = String::from_utf8_lossy(&head[..n]).into_owned();
                let response = match head.split(' ').nth(1).unwrap() {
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
            let outcome = probe(&container, "127.0.0.1", &action).await;
            outcome.map_err(|error| error.to_string())
        };
        assert_eq!(get("/good").await, Ok(None));
        assert_eq!(get("moved").await, Ok(None));
        assert!(get("/away").await.unwrap().unwrap().contains("terminated"));
        let failed = "HTTP probe failed with statuscode: 500";
        assert_eq!(get("/worse").await.unwrap_err(), failed);
        assert!(get("/round").await.unwrap_err().contains("10 redirects"));
        let action = json!({"path": "/bad", "port": port});
        let action = serde_json::from_value(action).unwrap();
        call(&container, "127.0.0.1", &action).await.unwrap();
    }
}
