//! Sends the same bytes through nginx and through the proxy, and compares what the pod sees.

use std::path::Path;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use super::annotations::Site;
use super::*;

/// `scripts/test` names an nginx that is not installed, so that no server takes port 80.
fn nginx_path() -> String {
    std::env::var("KONTIKI_NGINX").unwrap_or_else(|_| "/usr/sbin/nginx".to_owned())
}

/// The settings of ingress-nginx that a pod can observe. nginx listens on a Unix socket, so the
/// client's address and the port are fixed.
const CONFIG: &str = r#"
daemon off; master_process off; pid DIR/pid;
events {}
http {
    access_log off; client_max_body_size 0;
    client_body_temp_path DIR/body; proxy_temp_path DIR/proxy; fastcgi_temp_path DIR/fastcgi;
    scgi_temp_path DIR/scgi; uwsgi_temp_path DIR/uwsgi;
    server {
        listen unix:DIR/socket;
        location / {
            proxy_pass http://POD; proxy_http_version 1.1; proxy_buffering off;
            proxy_set_header Connection ""; proxy_set_header Proxy "";
            proxy_set_header Host $http_host; proxy_set_header X-Forwarded-Host $http_host;
            proxy_set_header X-Real-IP 127.0.0.1; proxy_set_header X-Forwarded-For 127.0.0.1;
            proxy_set_header X-Forwarded-Port 80; proxy_set_header X-Forwarded-Proto $scheme;
            proxy_set_header X-Forwarded-Scheme $scheme; proxy_set_header X-Scheme $scheme;
            proxy_set_header X-Request-ID $request_id;
        }
    }
}
"#;

/// Requests without their `Host` header, and the status code that both proxies must return.
const REQUESTS: &[(&str, u16)] = &[
    ("GET /a?b=%zz&c HTTP/1.1||", 200),
    ("GET /a? HTTP/1.1||", 200),
    ("GET /repo/./InRelease HTTP/1.1||", 200),
    ("GET /a/%2e//b/. HTTP/1.1||", 200),
    ("GET http://a.io/x?y HTTP/1.1||", 200),
    ("GET  /spaces  HTTP/1.1||", 200),
    ("GET / HTTP/1.0||", 200),
    ("PURGE / HTTP/1.1||", 200),
    ("GET / HTTP/1.1|SOAPAction: a|x-lower: b|X-Twice: 1|X-Twice: 2|Empty:||", 200),
    ("GET / HTTP/1.1|X_Forwarded_For: 192.0.2.7|X_A: 1|X.B: 2|X!: 3||", 200),
    ("GET / HTTP/1.1|X-Forwarded-For: 192.0.2.7|x-real-ip: 192.0.2.7|Proxy: x||", 200),
    ("GET / HTTP/1.1|Keep-Alive: 5|TE: gzip|Expect: x|Proxy-Authorization: y||", 200),
    ("POST / HTTP/1.1||", 200),
    ("POST / HTTP/1.1|Content-Length: 0||", 200),
    ("POST / HTTP/1.1|Content-Length: 2||ab", 200),
    ("POST / HTTP/1.1|Content-Length: 2|Expect: 100-continue||ab", 200),
    ("POST / HTTP/1.1|Transfer-Encoding: chunked||0||", 200),
    ("POST / HTTP/1.1|Transfer-Encoding: chunked|Trailer: T||1;x|a|2|bc|0|T: 1||", 200),
    ("POST / HTTP/1.1|Transfer-Encoding: chunked||x||", 400),
    ("POST / HTTP/1.1|Transfer-Encoding: gzip, chunked||0||", 501),
    ("POST / HTTP/1.1|Content-Length : 2||ab", 400),
    ("POST / HTTP/1.1|Content-Length: 2|Content-Length: 1||ab", 400),
    ("GET / HTTP/1.1|Host: b.io||", 400),
    ("GET / HTTP/1.1|X: 1| 2||", 400),
    ("GET /../a HTTP/1.1||", 400),
    ("GET /a%00 HTTP/1.1||", 400),
    ("GET /a%zz HTTP/1.1||", 400),
    ("OPTIONS * HTTP/1.1||", 400),
    ("TRACE / HTTP/1.1||", 405),
];

/// Starts a pod that returns each request as its response's body.
async fn echo_pod() -> SocketAddr {
    let (listener, address) = listen().await;
    spawn(TaskKind::Listener, async move {
        loop {
            let (mut stream, request) = raw::accept(&listener).await;
            let head = "HTTP/1.1 200 Fine\r\nConnection: close";
            let length = request.len();
            let response =
                format!("{head}\r\nX-cASE_d: 1\r\nContent-Length: {length}\r\n\r\n{request}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    address
}

async fn start_nginx(directory: &Path, pod: SocketAddr) -> Child {
    let config =
        CONFIG.replace("POD", &pod.to_string()).replace("DIR", directory.to_str().unwrap());
    std::fs::write(directory.join("nginx.conf"), config).unwrap();
    let mut nginx = Command::new(nginx_path())
        .args(["-e", "stderr", "-c"])
        .arg(directory.join("nginx.conf"))
        .kill_on_drop(true)
        .spawn()
        .expect("this test needs nginx; install it, or name its binary in KONTIKI_NGINX");
    while UnixStream::connect(directory.join("socket")).await.is_err() {
        assert_eq!(nginx.try_wait().unwrap(), None, "nginx has exited");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    nginx
}

/// Returns the status code. If the pod has answered, also returns its own lines of the response and
/// the lines of the request that it has seen, in an order that does not depend on the proxy.
async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> (u16, Vec<String>) {
    raw::write(&mut stream, &request.replacen('|', "|Host: a.io|", 1)).await;
    let mut response = raw::read_message(&mut stream).await;
    if response.starts_with("HTTP/1.1 100") {
        response = raw::read_message(&mut stream).await;
    }
    let status = response[9..12].parse().unwrap();
    if status != 200 {
        return (status, Vec::new());
    }
    let (head, seen) = response[9..].split_once("||").unwrap();
    let mut lines: Vec<String> = head
        .split('|')
        .filter(|line| ["200", "X-", "Content-Length"].iter().any(|it| line.starts_with(it)))
        .chain(seen.split('|'))
        .map(|line| if line.starts_with("X-Request-ID: ") { "X-Request-ID" } else { line })
        .map(str::to_owned)
        .collect();
    lines.sort();
    (status, lines)
}

#[tokio::test]
async fn pods_see_the_same_requests_as_behind_nginx() {
    let directory = tempfile::tempdir().unwrap();
    let pod = echo_pod().await;
    let _nginx = start_nginx(directory.path(), pod).await;
    let site = Site::with_pods(&[("/", "")], vec![pod]).await;
    let many: String = (0..500).map(|idx| ["x", &idx.to_string(), ": 1|"].concat()).collect();
    let generated = [
        format!("GET / HTTP/1.1|{many}|"),
        format!("GET /{0} HTTP/1.1|Cookie: {0}|Referer: {0}||", "a".repeat(8000)),
        format!("PUT / HTTP/1.1|Transfer-Encoding: chunked||30000|{}|0||", "a".repeat(0x30000)),
    ];
    let generated = generated.iter().map(|request| (request.as_str(), 200));
    for (request, status) in REQUESTS.iter().copied().chain(generated) {
        let to_nginx = UnixStream::connect(directory.path().join("socket")).await.unwrap();
        let theirs = ask(to_nginx, request).await;
        assert_eq!(theirs.0, status, "nginx: {request:.200}");
        let ours = ask(TcpStream::connect(site.address).await.unwrap(), request).await;
        assert_eq!(ours, theirs, "{request:.200}");
    }
}
