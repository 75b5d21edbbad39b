//! Tests of requests to pods whose machines have died. They need root, because some kernels let
//! only root attach a filter to a TCP socket.

use std::os::fd::AsFd;

use socket2::{SockFilter, SockRef};

use super::*;

/// Makes the kernel drop all packets for a socket, as if its machine were off.
fn cut_off(socket: &impl AsFd) {
    const BPF_RET: u16 = 0x06;
    SockRef::from(socket).attach_filter(&[SockFilter::new(BPF_RET, 0, 0, 0)]).unwrap();
}

#[tokio::test(start_paused = true)]
async fn hanging_connect_is_overtaken_and_its_endpoint_ejected() {
    let _frozen = raw::freeze_clock();
    let (site, listener) = site_with_one_pod().await;
    cut_off(&listener);
    let dead = listener.local_addr().unwrap();
    set_pods(&site, vec![dead, pod().await]);
    let endpoints = site.proxy.0.backends.load().get(&backend("web")).unwrap();
    while endpoints.find(dead).unwrap().admits_request() {
        let mut sent = std::pin::pin!(send(site.address, request("POST", "a.io", "/"), "x"));
        let (status, _) = loop {
            tokio::select! {
                biased;
                response = &mut sent => break response,
                () = tokio::time::advance(Duration::from_millis(1)) => {}
            }
        };
        assert_eq!(status, 200);
    }
    // The paused clock is no longer advanced, so no timeout can fire. These requests would hang if
    // they were still sent to the dead endpoint.
    for _ in 0..4 {
        assert_eq!(send(site.address, request("POST", "a.io", "/"), "x").await.0, 200);
    }
}

#[tokio::test]
async fn safe_request_on_a_connection_to_a_dead_machine_is_retried() {
    let (site, listener) = site_with_one_pod().await;
    let mut client = raw::open(site.address, POST).await;
    let (mut pooled, _) = raw::accept(&listener).await;
    raw::write(&mut pooled, OK).await;
    raw::read_message(&mut client).await;
    cut_off(&pooled);
    cut_off(&listener);
    set_pods(&site, vec![listener.local_addr().unwrap(), pod().await]);
    for _ in 0..2 {
        assert_eq!(send(site.address, request("GET", "a.io", "/"), "").await.0, 200);
    }
}

#[tokio::test]
async fn removed_endpoint_releases_its_requests_if_it_is_unresponsive() {
    let (site, listener) = site_with_one_pod().await;
    let mut client = raw::open(site.address, POST).await;
    let _silent = raw::accept(&listener).await;
    cut_off(&listener);
    set_pods(&site, Vec::new());
    let response = raw::read_message(&mut client).await;
    assert!(response.starts_with("HTTP/1.1 502") && response.contains("unreachable"), "{response}");
}
