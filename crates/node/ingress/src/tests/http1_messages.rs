//! Tests of the details of HTTP/1 on both sides of the proxy, for routes without nginx's defaults.

use super::raw::{self, OK};
use super::*;
use crate::body::RequestBody;
use crate::error::Error;
use crate::record::Outcome;
use crate::upstream::{self, Outgoing, Transport, Upstream};

const GET: &str = "GET / HTTP/1.1|host: web.io||";

#[tokio::test]
async fn only_aliases_of_the_proxys_headers_are_dropped() {
    let (pod, address) = raw::site().await;
    let headers = "X_Forwarded_For: 1|X.Real.IP: 1|Content_Length: 1|X_Own: 1";
    let _client = raw::open(address, &format!("GET / HTTP/1.1|host: web.io|{headers}||")).await;
    let (_, request) = raw::accept(&pod).await;
    let from_client: Vec<&str> = request.split('|').filter(|it| it.ends_with(": 1")).collect();
    assert_eq!(from_client, ["x_own: 1"]);
}

#[tokio::test]
async fn chunks_and_trailers_stream_in_both_directions() {
    let (pod, address) = raw::site().await;
    let head = "POST / HTTP/1.1|host: web.io|te: trailers|transfer-encoding: chunked";
    let mut client = raw::open(address, &format!("{head}||1|a|")).await;
    let (mut pod, request) = raw::accept(&pod).await;
    assert!(request.ends_with("|transfer-encoding: chunked||"), "{request}");
    assert_eq!(raw::read_until(&mut pod, "a|").await, "1|a|");
    let hints = "HTTP/1.1 103 Early Hints|link: x||";
    raw::write(
        &mut pod,
        &format!("{hints}HTTP/1.1 299 Fine|trailer: u|transfer-encoding: chunked||1|b|"),
    )
    .await;
    assert!(raw::read_until(&mut client, "||1|b|").await.starts_with("HTTP/1.1 299 Fine|"));
    raw::write(&mut client, "0|t: 1|x-real-ip: 6.6.6.6||").await;
    assert_eq!(raw::read_until(&mut pod, "||").await, "0|t: 1||");
    raw::write(&mut pod, "0|u: 2||").await;
    assert_eq!(raw::read_until(&mut client, "||").await, "0|u: 2||");
}

#[tokio::test]
async fn early_response_reaches_a_client_that_is_still_sending() {
    let (pod, address) = raw::site().await;
    let body = vec![b'a'; 32 << 20];
    let head = format!("PUT / HTTP/1.1|host: web.io|content-length: {}||", body.len());
    let mut client = raw::open(address, &head).await;
    let refuse = async {
        let (mut stream, _) = pod.accept().await.unwrap();
        raw::read_until(&mut stream, "||a").await;
        raw::write(&mut stream, "HTTP/1.1 413 Too Large|content-length: 2||no").await;
        stream
    };
    let (sent, _pod) = tokio::join!(client.write_all(&body), refuse);
    sent.unwrap();
    let response = raw::read_message(&mut client).await;
    assert!(response.starts_with("HTTP/1.1 413") && response.ends_with("||no"), "{response}");
    assert!(response.contains("|connection: close|"), "{response}");
}

#[tokio::test]
async fn client_is_only_asked_for_a_body_that_has_a_pod() {
    let (pod, address) = raw::site().await;
    let head = |host: &str| {
        format!("PUT / HTTP/1.1|host: {host}|expect: 100-continue|content-length: 1||")
    };
    let mut refused = raw::open(address, &head("other.io")).await;
    assert!(raw::read_message(&mut refused).await.starts_with("HTTP/1.1 404"));
    let mut client = raw::open(address, &head("web.io")).await;
    assert_eq!(raw::read_message(&mut client).await, "HTTP/1.1 100 Continue||");
    raw::write(&mut client, "a").await;
    let (_, request) = raw::accept(&pod).await;
    assert!(request.ends_with("||a") && !request.contains("expect"), "{request}");
}

#[tokio::test]
async fn http10_client_keeps_its_connection_only_if_the_length_is_known() {
    let (pod, address) = raw::site().await;
    let request = "GET / HTTP/1.0|host: web.io|connection: keep-alive||";
    let mut client = raw::open(address, request).await;
    raw::write(&mut raw::accept(&pod).await.0, "HTTP/1.0 200 OK|content-length: 0||").await;
    assert!(raw::read_message(&mut client).await.contains("|connection: keep-alive|"));
    raw::write(&mut client, request).await;
    raw::write(&mut raw::accept(&pod).await.0, "HTTP/1.0 200 OK||until the end").await;
    let response = raw::read_to_end(&mut client).await;
    assert!(response.contains("|connection: close|"), "{response}");
    assert!(response.ends_with("||until the end"), "{response}");
}

#[tokio::test]
async fn client_that_closes_its_side_ends_the_request() {
    let (pod, address) = raw::site().await;
    let mut client = raw::open(address, GET).await;
    let (mut pod, _) = raw::accept(&pod).await;
    client.shutdown().await.unwrap();
    assert_eq!(raw::read_to_end(&mut pod).await, "");
    assert_eq!(raw::read_to_end(&mut client).await, "");
}

#[tokio::test]
async fn truncated_response_does_not_look_complete() {
    let (pod, address) = raw::site().await;
    let mut client = raw::open(address, GET).await;
    let truncated = "HTTP/1.1 200 OK|transfer-encoding: chunked||1|a|";
    raw::write(&mut raw::accept(&pod).await.0, truncated).await;
    assert!(raw::read_to_end(&mut client).await.ends_with("||1|a|"));
}

#[tokio::test]
async fn headers_may_be_many_and_large() {
    let (pod, address) = raw::site().await;
    let headers = format!("{}large: {}|", "many: 1|".repeat(900), "a".repeat(50_000));
    let mut client = raw::open(address, &format!("GET / HTTP/1.1|host: web.io|{headers}|")).await;
    let (mut pod, request) = raw::accept(&pod).await;
    assert!(request.contains(&headers));
    raw::write(&mut pod, &format!("HTTP/1.1 204 No Content|{headers}|")).await;
    assert!(raw::read_message(&mut client).await.contains(&headers));
    raw::write(&mut client, &format!("GET / HTTP/1.1|host: web.io|{headers}{headers}|")).await;
    assert!(raw::read_message(&mut client).await.starts_with("HTTP/1.1 431"));
}

#[tokio::test(start_paused = true)]
async fn connections_of_a_burst_are_reused_until_they_expire() {
    let frozen = raw::freeze_clock();
    let (listener, address) = raw::site().await;
    let mut clients = Vec::new();
    let mut pods = Vec::new();
    for _ in 0..100 {
        clients.push(raw::open(address, GET).await);
        pods.push(raw::accept(&listener).await.0);
    }
    drop(listener);
    for is_last in [false, true] {
        for pod in &mut pods {
            raw::write(pod, OK).await;
        }
        for client in &mut clients {
            assert!(raw::read_message(client).await.ends_with("||ok"));
        }
        if !is_last {
            for client in &mut clients {
                raw::write(client, GET).await;
            }
            for pod in &mut pods {
                assert!(raw::read_message(pod).await.starts_with("GET / "));
            }
        }
    }
    drop(frozen);
    for pod in &mut pods {
        assert_eq!(raw::read_to_end(pod).await, "");
    }
}

#[tokio::test(start_paused = true)]
async fn surplus_input_is_never_another_clients_response() {
    let _frozen = raw::freeze_clock();
    let (listener, address) = raw::site().await;
    let mut first = raw::open(address, GET).await;
    let (mut pod, _) = raw::accept(&listener).await;
    raw::write(&mut pod, &format!("{OK}HTTP/1.1 200 OK|content-length: 6||secret")).await;
    raw::read_message(&mut first).await;
    let mut second = raw::open(address, GET).await;
    raw::write(&mut raw::accept(&listener).await.0, OK).await;
    assert!(raw::read_message(&mut second).await.ends_with("||ok"));
}

/// The client's connection is in memory, so that the paused clock only advances when all tasks wait
/// for it.
#[tokio::test(start_paused = true)]
async fn an_upload_may_take_any_time_but_must_not_stall() {
    let frozen = raw::freeze_clock();
    let (mut client, server) = tokio::io::duplex(1024);
    let (requests, mut received) = tokio::sync::mpsc::channel(1);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        requests.try_send(request).unwrap();
        std::future::pending::<Result<Response<Empty<Bytes>>, Infallible>>()
    });
    let connection =
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(server), service);
    spawn(TaskKind::Connection, connection);
    raw::write(&mut client, "PUT / HTTP/1.1|content-length: 100||").await;
    let (parts, body) = received.recv().await.unwrap().into_parts();
    let (pod, address) = listen().await;
    let mut sent = spawn(TaskKind::Request, async move {
        let transport = Transport::default();
        let upstream =
            Upstream::new(Arc::new(Pool::default().external(vec![address], false)), transport);
        let authority = http::uri::Authority::from_static("web.io");
        let request = Outgoing { parts: &parts, authority: &authority, raw_head: None };
        let mut body = RequestBody::from_http1(body);
        let mut outcome = Outcome::default();
        upstream::send(&upstream, &request, &mut body, &mut outcome).await.err()
    });
    let (mut pod, _) = pod.accept().await.unwrap();
    raw::read_until(&mut pod, "||").await;
    drop(frozen);
    for _ in 0..10 {
        assert!(tokio::time::timeout(Duration::from_secs(30), &mut sent).await.is_err());
        raw::write(&mut client, "x").await;
    }
    assert_eq!(sent.await.unwrap(), Some(Error::BodyTimeout));
}
