//! Tests of the access log and the metrics.

use kontiki_base::metrics::{FAMILIES, METRICS};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::raw::{self, OK};
use super::*;

pub struct Sink(pub UnboundedSender<String>);

impl Write for Sink {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        for line in str::from_utf8(data).unwrap().lines() {
            let _ = self.0.send(line.to_owned());
        }
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub fn access_log(proxy: &Proxy) -> UnboundedReceiver<String> {
    let (sink, lines) = unbounded_channel();
    proxy.set_access_log(Some(Box::new(Sink(sink)))).unwrap();
    lines
}

pub async fn next_line(lines: &mut UnboundedReceiver<String>) -> Value {
    serde_json::from_str(&lines.recv().await.unwrap()).unwrap()
}

#[tokio::test]
async fn access_log_describes_requests_without_their_credentials() {
    let (pod, upstream) = listen().await;
    let (proxy, address, _) = proxy(vec![("web", vec![upstream], false)]).await;
    let mut lines = access_log(&proxy);
    let headers = "host: Web.io:80|authorization: secret|x-request-id: 7|user-agent: \"a\"\t\u{9b}";
    let mut client = raw::open(address, &format!("GET /a?token=secret HTTP/1.1|{headers}||")).await;
    raw::write(&mut raw::accept(&pod).await.0, OK).await;
    raw::read_message(&mut client).await;
    let mut line = next_line(&mut lines).await;
    assert!(line["time"].take().as_str().unwrap().ends_with('Z'));
    assert!(line["durationMs"].take().is_f64());
    let expected = json!({
        "time": null, "client": "127.0.0.1", "method": "GET", "host": "web.io", "path": "/a",
        "protocol": "HTTP/1.1", "status": 200, "bytes": 2, "durationMs": null,
        "route": {"kind": "Ingress", "namespace": "d", "name": "web"},
        "upstream": upstream.to_string(), "attempts": 1, "cause": null, "requestId": "7",
        "userAgent": "\"a\"\u{fffd}\u{fffd}",
    });
    assert_eq!(line, expected);

    proxy.set_access_log(None).unwrap();
    assert_eq!(send(address, request("GET", "other.io", "/"), "").await.0, 404);
    assert_eq!(lines.recv().await, None);
}

#[tokio::test]
async fn each_failure_has_its_cause_until_the_route_is_removed() {
    let (pod, upstream) = listen().await;
    let (proxy, address, _) =
        proxy(vec![("counted", vec![upstream], false), ("none", vec![], false)]).await;
    let mut lines = access_log(&proxy);
    let mut next_result = async || {
        let line = next_line(&mut lines).await;
        format!("{} {}", line["status"], line["cause"].as_str().unwrap_or("-"))
    };
    let get = "GET / HTTP/1.1|host: counted.io||";
    for (response, expected) in [
        ("HTTP/1.0 503 Busy|content-length: 0||", "503 pod"),
        ("", "502 reset"),
        ("SSH-2.0|", "502 invalid_response"),
        ("HTTP/1.1 200 OK|content-length: 9||cut", "200 reset"),
    ] {
        let _client = raw::open(address, get).await;
        raw::write(&mut raw::accept(&pod).await.0, response).await;
        assert_eq!(next_result().await, expected);
    }
    let impatient = raw::open(address, get).await;
    let _silent = raw::accept(&pod).await;
    drop((impatient, pod));
    assert_eq!(next_result().await, "499 -");
    for (host, expected) in [("counted.io", "502 connect_refused"), ("none.io", "503 no_endpoints")]
    {
        send(address, request("GET", host, "/"), "").await;
        assert_eq!(next_result().await, expected);
    }

    let labels = |last: &'static str| ["Ingress", "d", "counted", last];
    let n_requests =
        ["200", "499", "502"].map(|it| FAMILIES.proxy_requests.with_labels(&labels(it)).get());
    assert_eq!(n_requests, [1, 1, 3]);
    let n_errors = ["pod", "reset"].map(|it| FAMILIES.proxy_errors.with_labels(&labels(it)).get());
    assert_eq!(n_errors, [1, 1]);
    proxy.0.metrics.remove_unused();
    assert!(METRICS.render().contains(r#"_count{kind="Ingress",namespace="d",name="counted"} 6"#));
    proxy.set_routes(Table::default());
    proxy.0.metrics.remove_unused();
    assert!(!METRICS.render().contains(r#"name="counted""#));
}
