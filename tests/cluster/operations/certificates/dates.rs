//! Certificates that have expired, are not valid yet, or lack a host.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki::kubeconfig;
use kontiki::pki::{self, API_CA_NAME, Authority, Pair, Subject};
use kontiki_base::clock::SystemClock;
use kontiki_tests::{LocalCluster, eventually};
use nix::sys::signal::Signal;

use super::machines::{GatewayMachine, admin, is_accepted};

const DAY: Duration = Duration::from_secs(86_400);

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(SystemClock::shared().unix_ms())
}

fn authority(pki: &Path) -> Authority {
    Authority::load_or_generate(pki, "api-ca", API_CA_NAME).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_repairs_an_authority_and_certificates_from_the_future() {
    let cluster = LocalCluster::up(1, 0);
    let data = cluster.layout.data("server-1");
    let (pki, start) = (data.join("pki"), now() + 100 * DAY);
    cluster.signal("server-1", Signal::SIGKILL).await;
    let key = rcgen::KeyPair::from_pem(&authority(&pki).pair().key_pem).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, API_CA_NAME);
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.not_before = start.into();
    std::fs::write(
        pki.join("api-ca.crt"),
        params.self_signed(&key).unwrap().pem(),
    )
    .unwrap();
    for name in ["admin", "gateway"] {
        let old = Pair::load(&pki, name).unwrap().unwrap();
        let mut subject = Subject::of_client(&pki::first_der(&old.cert_pem).unwrap()).unwrap();
        subject.server = name == "gateway";
        let future = authority(&pki).issue_between(&subject, start, start + 90 * DAY);
        future.unwrap().save(&pki, name).unwrap();
    }

    cluster.start_server("server-1");
    // Unlike rustls, kubectl checks the dates of the authority too.
    let kubectl = kontiki_tests::Kubectl::new(data.join("kubeconfig"));
    eventually(
        "the replica's kubeconfig has a repaired authority",
        || async {
            let access = kubeconfig::read(&data.join("kubeconfig")).ok()?;
            (access.ca_pem == authority(&pki).cert_pem()).then_some(())?;
            pki::check_dates(&access.ca_pem).ok()?;
            kubectl.run(&["get", "namespace", "default"]).await.ok()
        },
    )
    .await;
    assert!(is_accepted(&admin(&cluster)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_replaces_a_certificate_that_has_expired_or_lacks_a_host() {
    let cluster = LocalCluster::up(1, 0);
    let mut gateway = GatewayMachine::join(&cluster).await;
    let (authority, pki) = (authority(&cluster.layout.pki()), gateway.folder.join("pki"));
    let subject = Subject::remote_gateway("east", vec!["localhost".into()]);

    // The address that the gateway connects from needs no token.
    gateway.stop();
    std::fs::remove_file(gateway.folder.join("token")).unwrap();
    authority
        .issue(&subject)
        .unwrap()
        .save(&pki, "gateway")
        .unwrap();
    gateway.restart(&["--host", "api.example.com"]);
    gateway.serves().await;
    gateway.logs("api.example.com").await;
    gateway.give_new_token(&cluster);
    eventually("the certificate has the new name", || async {
        let der = pki::first_der(&Pair::load(&pki, "gateway").ok()??.cert_pem).ok()?;
        let hosts = Subject::of_client(&der).ok()?.hosts;
        hosts.contains(&"api.example.com".into()).then_some(())
    })
    .await;

    gateway.stop();
    std::fs::remove_file(gateway.folder.join("token")).unwrap();
    let expired = authority.issue_between(&subject, now() - 100 * DAY, now() - 10 * DAY);
    expired.unwrap().save(&pki, "gateway").unwrap();
    gateway.restart(&[]);
    gateway.logs("certificate expired at").await;
    gateway.give_new_token(&cluster);
    gateway.serves().await;

    let (access, path) = (admin(&cluster), cluster.scratch().join("expired"));
    let expired = authority.issue_between(&Subject::admin(), now() - 2 * DAY, now() - DAY);
    kubeconfig::write(&path, &access.server, &access.ca_pem, &expired.unwrap()).unwrap();
    let complaint = cluster.refused(&["status", "--kubeconfig", path.to_str().unwrap()]);
    assert!(complaint.contains("certificate expired at"), "{complaint}");
}
