//! Tests of certificates with some host names that do not lead to the cluster, and of the
//! self-check that detects such names. Pebble is the ACME server of these tests.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use kontiki_base::resources::INGRESSES;
use serde_json::json;

use super::fixture::Fixture;
use super::pebble::Pebble;
use crate::acme::self_check;

#[tokio::test]
async fn moved_host_is_left_out_of_a_renewal_and_added_when_it_returns() {
    let fixture = Fixture::new(json!({}));
    let pebble = Pebble::start(&fixture).await;
    fixture.start(pebble.http_port, false);
    fixture.ingress("a", "web", &["a.test", "b.test"], json!({}));
    fixture.event("web Issued", 1).await;
    let first = fixture.certificate("a", "web");

    fixture.moved.lock().insert("b.test".to_owned());
    fixture.advance(Duration::from_millis(first.lifetime_ms() / 100 * 99));
    fixture.event_with("web IssueFailed", "could not validate b.test").await;
    fixture.advance(Duration::from_secs(10));
    fixture.event_with("web Issued", "for a.test in web").await;
    assert!(!fixture.certificate("a", "web").covers("b.test"));
    fixture.event_with("web NotIssued", "left out of the certificate: b.test").await;

    // The fixture's clock is ahead of Pebble's clock, so each new certificate is immediately due
    // for renewal. The issuer keeps renewing until it reaches the rate limit for duplicate
    // certificates.
    fixture.event_with("web NotIssued", "4 certificates were issued").await;
    fixture.moved.lock().clear();
    fixture.advance(Duration::from_secs(20));
    fixture.until(|| fixture.certificate("a", "web").covers("b.test").then_some(())).await;
}

#[tokio::test]
async fn host_that_only_the_server_can_reach_gets_a_certificate() {
    let fixture = Fixture::new(json!({}));
    let pebble = Pebble::start(&fixture).await;
    fixture.start(pebble.http_port, false);
    fixture.ingress("a", "web", &["split.test"], json!({}));
    fixture.event("web Issued", 1).await;
}

#[tokio::test]
async fn self_check_only_contacts_a_private_address_of_the_hosts_own_ingress() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let fixture = Fixture::new(json!({}));
    let context = fixture.context(listener.local_addr().unwrap().port());
    let hosts = BTreeSet::from(["a.test".to_owned()]);
    assert_eq!(self_check::unreached(&context, &hosts, &[]).await, hosts);
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);

    fixture.ingress("a", "web", &["a.test"], json!({}));
    let owners = Vec::from_iter(fixture.store.snapshot().find(INGRESSES, "a", "web"));
    let checking = async {
        loop {
            assert_eq!(self_check::unreached(&context, &hosts, &owners).await, hosts);
        }
    };
    tokio::select! {
        _ = fixture.until(|| listener.accept().ok()) => {}
        () = checking => {}
    }
}
