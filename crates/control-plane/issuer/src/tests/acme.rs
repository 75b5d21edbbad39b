//! Orders at Pebble, which validates each host by HTTP-01.

use std::sync::atomic::Ordering;
use std::time::Duration;

use kontiki_base::resources::{CONFIG_MAPS, SECRETS};
use kontiki_routes::challenges::CONFIG_MAP;
use serde_json::json;

use super::fixture::{DAY, Fixture};
use super::pebble::Pebble;
use crate::cluster::config_map_data;

#[tokio::test]
async fn certificate_is_issued_follows_its_hosts_and_is_renewed() {
    let fixture = Fixture::new(json!({}));
    let pebble = Pebble::start(&fixture).await;
    fixture.put(CONFIG_MAPS, "kube-system", CONFIG_MAP, json!({"data": {"t": "left.test t.k"}}));
    fixture.start(pebble.http_port, false);
    fixture.ingress("a", "web", &["a.test", "b.test", "*.c.test"], json!({}));
    fixture.event("web Issued", 1).await;
    let first = fixture.certificate("a", "web");
    assert!(first.covers("a.test") && first.covers("b.test") && first.names.len() == 2);
    assert!(first.key.cert.len() > 1, "the chain is stored too");
    assert_eq!(fixture.secret("a", "web").unwrap().value()["type"], "kubernetes.io/tls");
    assert!(fixture.event("web NotIssued", 1).await.contains("cannot validate a wildcard"));
    assert!(config_map_data(&fixture.store.snapshot(), CONFIG_MAP).is_empty());

    fixture.ingress("a", "web", &["a.test", "d.test"], json!({}));
    fixture.event("web Issued", 2).await;
    let second = fixture.certificate("a", "web");
    assert!(second.covers("d.test") && !second.covers("b.test"));

    // The clock is ahead of Pebble's, so each new certificate is immediately due for renewal too.
    // That must not cause an endless loop of orders.
    fixture.advance(Duration::from_millis(second.not_after_ms - second.not_before_ms) * 2 / 3);
    assert!(fixture.event("web NotIssued", 2).await.contains("4 certificates were issued"));
    assert_ne!(fixture.certificate("a", "web").key.cert, second.key.cert);
    assert_eq!(fixture.store.snapshot().list(SECRETS, Some("kube-system"), None).count(), 1);
    assert_eq!(fixture.events("web IssueFailed"), [""; 0]);
}

#[tokio::test]
async fn failed_validation_is_reported_and_a_new_leader_keeps_the_back_off() {
    let fixture = Fixture::new(json!({}));
    let pebble = Pebble::start(&fixture).await;
    let leader = fixture.start(pebble.http_port, false);
    fixture.ingress("a", "web", &["bad.test"], json!({}));
    let failure = fixture.event("web IssueFailed", 1).await;
    assert!(
        failure.contains("could not validate bad.test") && failure.contains("404"),
        "{failure}"
    );

    leader.abort();
    fixture.start(pebble.http_port, false);
    fixture.ingress("a", "witness", &["w.test"], json!({}));
    fixture.event("witness Issued", 1).await;
    assert_eq!(fixture.events("web Issuing").len(), 1);

    // The host fails the self-check, which only delays the next attempt.
    fixture.advance(Duration::from_secs(4 * 60));
    fixture.event("web Issuing", 2).await;
}

#[tokio::test]
async fn failed_writes_and_deletions_do_not_exceed_the_limits() {
    let fixture = Fixture::new(json!({}));
    let pebble = Pebble::start(&fixture).await;
    fixture.refuses_writes.store(true, Ordering::SeqCst);
    fixture.start(pebble.http_port, false);
    fixture.ingress("a", "web", &["a.test"], json!({}));
    assert!(fixture.event("web IssueFailed", 1).await.contains("disk is nearly full"));
    fixture.refuses_writes.store(false, Ordering::SeqCst);
    fixture.advance(DAY);
    fixture.event("web Issued", 1).await;
    assert_eq!(fixture.events("web Issuing").len(), 1);
    for n in 2..=5 {
        fixture.delete(&fixture.secret("a", "web").unwrap());
        fixture.event("web Issued", n).await;
    }
    assert_eq!(fixture.events("web Issuing").len(), 4);
}

#[tokio::test]
async fn server_outside_the_bundle_is_not_trusted() {
    let fixture = Fixture::new(json!({}));
    let pebble = Pebble::start(&fixture).await;
    let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap().cert.pem();
    fixture.configure(json!({"certificate-issuer": pebble.directory, "acme-ca-bundle": other}));
    fixture.start(pebble.http_port, false);
    fixture.ingress("a", "web", &["a.test"], json!({}));
    assert!(fixture.event("web IssueFailed", 1).await.contains("TLS handshake"));
}
