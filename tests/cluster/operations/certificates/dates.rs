//! Certificates that have expired, are not valid yet, or lack a host.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki_base::clock::SystemClock;
use kontiki_client::kubeconfig;
use kontiki_pki::{API_CA_NAME, Authority, CertKeyPair, Subject};
use kontiki_tests::{LocalCluster, eventually};

use super::machines::{GatewayMachine, admin, is_accepted};

const DAY: Duration = Duration::from_secs(86_400);

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(SystemClock::shared().unix_ms())
}

fn authority(pki: &Path) -> Authority {
    Authority::load_or_generate(pki, "api-ca", API_CA_NAME).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_reissues_ca_and_certificates_that_are_not_yet_valid() {
    let cluster = LocalCluster::up(1, 0);
    let data = cluster.layout.data("server-1");
    let pki = data.join("pki");
    let start = now() + 100 * DAY;
    cluster.kill_server(1).await;
    let key = rcgen::KeyPair::from_pem(&authority(&pki).pair().key_pem).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, API_CA_NAME);
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.not_before = start.into();
    std::fs::write(pki.join("api-ca.crt"), params.self_signed(&key).unwrap().pem()).unwrap();
    for name in ["admin", "gateway"] {
        let old = CertKeyPair::load(&pki, name).unwrap().unwrap();
        let mut subject =
            Subject::from_client_cert(&kontiki_pki::first_der(&old.cert_pem).unwrap()).unwrap();
        subject.server = name == "gateway";
        let future = authority(&pki).issue_between(&subject, start, start + 90 * DAY);
        future.unwrap().save(&pki, name).unwrap();
    }

    cluster.start_server("server-1");
    // Unlike rustls, kubectl also checks the validity dates of the CA.
    let kubectl = kontiki_tests::Kubectl::new(data.join("kubeconfig"));
    eventually("the replica's kubeconfig has the reissued CA", || async {
        let access = kubeconfig::read(&data.join("kubeconfig")).ok()?;
        (access.ca_pem == authority(&pki).cert_pem()).then_some(())?;
        kontiki_pki::check_dates(&access.ca_pem).ok()?;
        kubectl.run(&["get", "namespace", "default"]).await.ok()
    })
    .await;
    assert!(is_accepted(&admin(&cluster)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn gateway_replaces_a_certificate_that_has_expired_or_lacks_a_host() {
    let cluster = LocalCluster::up(1, 0);
    let mut gateway = GatewayMachine::join(&cluster).await;
    let authority = authority(&cluster.layout.pki());
    let pki = gateway.dir.join("pki");
    let subject = Subject::standalone_gateway("east", vec!["localhost".into()]);

    // Adding the address that the gateway connects from needs no token.
    gateway.stop();
    std::fs::remove_file(gateway.dir.join("token")).unwrap();
    authority.issue(&subject).unwrap().save(&pki, "gateway").unwrap();
    gateway.restart(&["--host", "api.example.com"]);
    gateway.wait_until_serving().await;
    gateway.wait_for_log("api.example.com").await;
    gateway.write_new_token(&cluster);
    eventually("the certificate has the new name", || async {
        let der =
            kontiki_pki::first_der(&CertKeyPair::load(&pki, "gateway").ok()??.cert_pem).ok()?;
        let hosts = Subject::from_client_cert(&der).ok()?.hosts;
        hosts.contains(&"api.example.com".into()).then_some(())
    })
    .await;

    gateway.stop();
    std::fs::remove_file(gateway.dir.join("token")).unwrap();
    let expired = authority.issue_between(&subject, now() - 100 * DAY, now() - 10 * DAY);
    expired.unwrap().save(&pki, "gateway").unwrap();
    gateway.restart(&[]);
    gateway.wait_for_log("certificate expired at").await;
    gateway.write_new_token(&cluster);
    gateway.wait_until_serving().await;

    let access = admin(&cluster);
    let path = cluster.scratch().join("expired");
    let expired = authority.issue_between(&Subject::admin(), now() - 2 * DAY, now() - DAY);
    kubeconfig::write(&path, &access.server, &access.ca_pem, &expired.unwrap()).unwrap();
    let stderr = cluster.run_err(&["status", "--kubeconfig", path.to_str().unwrap()]);
    assert!(stderr.contains("certificate expired at"), "{stderr}");
}
