//! Tests that one namespace cannot use up the issuer's limit on concurrent certificate orders. The
//! ACME server of this test never answers, so no order finishes.

use serde_json::json;

use super::fixture::Fixture;

#[tokio::test]
async fn stalled_orders_of_a_namespace_leave_a_job_for_another() {
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let fixture = Fixture::new(json!({"certificate-issuer": format!("https://{address}/dir")}));
    for idx in 0..8 {
        fixture.ingress("a", &format!("site-{idx}"), &[&format!("site-{idx}.test")], json!({}));
    }
    fixture.ingress("b", "shop", &["shop.test"], json!({}));
    fixture.start(address.port(), false);
    fixture.event("shop Issuing", 1).await;
    assert_eq!(fixture.events("site-3 Issuing"), [""; 0]);
}
