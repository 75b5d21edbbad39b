//! Tests of requests to pods that fail, or whose machines die.

#[cfg(system_tests)]
mod dead_machines;

use super::annotations::Site;
use super::raw::{self, OK};
use super::*;

/// With these, no time-out of the proxy ends a test.
const PATIENT: &str = "proxy-connect-timeout=3600 proxy-send-timeout=3600 proxy-read-timeout=3600";
const POST: &str = "POST / HTTP/1.1|host: a.io|content-length: 1||x";

fn set_pods(site: &Site, pods: Vec<SocketAddr>) {
    let mut backends = Backends::default();
    backends.insert(&backend("web"), Endpoints::new(pods, false));
    site.proxy.set_backends(backends);
}

async fn site_with_one_pod() -> (Site, TcpListener) {
    let (listener, address) = listen().await;
    (Site::with_pods(&[("/", PATIENT)], vec![address]).await, listener)
}

#[tokio::test]
async fn live_pod_with_a_zero_window_keeps_its_request() {
    let (site, listener) = site_with_one_pod().await;
    let body = vec![b'a'; 32 << 20];
    let head = format!("PUT / HTTP/1.1|host: a.io|content-length: {}||", body.len());
    let mut client = raw::open(site.address, &head).await;
    let read_late = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        // Twice the time for which the kernel waits for a dead machine. No paused clock affects it.
        tokio::time::sleep(Duration::from_secs(4)).await;
        raw::read_message(&mut stream).await;
        raw::write(&mut stream, OK).await;
    };
    tokio::join!(client.write_all(&body), read_late).0.unwrap();
    assert!(raw::read_message(&mut client).await.ends_with("||ok"));
}

#[tokio::test]
async fn removed_endpoint_that_responds_finishes_its_requests() {
    let (site, listener) = site_with_one_pod().await;
    let mut client = raw::open(site.address, POST).await;
    let (mut terminating, _) = raw::accept(&listener).await;
    set_pods(&site, Vec::new());
    let (_, probe) = raw::accept(&listener).await;
    assert_eq!(probe, "");
    raw::write(&mut terminating, OK).await;
    assert!(raw::read_message(&mut client).await.ends_with("||ok"));
    assert_eq!(raw::read_to_end(&mut terminating).await, "");
}

#[tokio::test(start_paused = true)]
async fn failing_pod_stays_in_use_and_only_safe_requests_are_retried() {
    let _frozen = raw::freeze_clock();
    let (site, listener) = site_with_one_pod().await;
    set_pods(&site, vec![listener.local_addr().unwrap(), pod().await]);
    spawn(TaskKind::Listener, async move {
        loop {
            let (mut stream, request) = raw::accept(&listener).await;
            if request.contains(" /error ") {
                raw::write(&mut stream, "HTTP/1.0 500 Error|content-length: 0||").await;
            }
        }
    });
    for (method, path, expected) in [
        ("GET", "/error", [200, 500]),
        ("POST", "/crash", [200, 502]),
        ("GET", "/crash", [200, 200]),
    ] {
        let status = async || send(site.address, request(method, "a.io", path), "").await.0;
        let mut statuses = [status().await, status().await];
        statuses.sort_unstable();
        assert_eq!(statuses, expected, "{method} {path}");
    }
}
