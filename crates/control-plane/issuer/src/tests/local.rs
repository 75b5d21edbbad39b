//! The local authority, and which Secrets the issuer writes.

use kontiki_base::resources::{
    CONFIG_MAPS, GATEWAY_CLASSES, GATEWAYS, HTTP_ROUTES, ResourceId, SECRETS,
};
use kontiki_queries::certificates::challenge_routes;
use kontiki_routes::challenges::CONFIG_MAP;
use kontiki_routes::gateway::CONTROLLER;
use serde_json::json;

use super::fixture::{DAY, Fixture};
use crate::cluster::{config_map_data, secret_data};
use crate::local::NAME;
use crate::requests::{self, CERT_MANAGER_CERTIFICATES, Mode};

#[tokio::test]
async fn published_authority_signs_and_renews() {
    let fixture = Fixture::new(json!({"certificate-issuer": "local"}));
    fixture.start(0, false);
    fixture.ingress("a", "web", &["a.test", "*.b.test"], json!({}));
    fixture.event("web Issued", 1).await;
    let folder = tempfile::tempdir().unwrap();
    let published = config_map_data(&fixture.store.snapshot(), NAME);
    let stored = secret_data(&fixture.secret("a", "web").unwrap());
    std::fs::write(folder.path().join("ca"), &published["ca.crt"]).unwrap();
    std::fs::write(folder.path().join("leaf"), &stored["tls.crt"]).unwrap();
    let verify = "verify -x509_strict -purpose sslserver -verify_hostname x.b.test -CAfile ca leaf";
    let mut openssl = std::process::Command::new("openssl");
    assert!(openssl.args(verify.split(' ')).current_dir(&folder).status().unwrap().success());

    fixture.advance(56 * DAY);
    fixture.ingress("a", "witness", &["w.test"], json!({}));
    fixture.event("witness Issued", 1).await;
    assert_eq!(fixture.events("web Issued").len(), 1);
    fixture.advance(4 * DAY);
    fixture.event("web Issued", 2).await;

    fixture.delete(&fixture.secret("kube-system", NAME).unwrap());
    fixture.event("web Issued", 3).await;
    assert_ne!(config_map_data(&fixture.store.snapshot(), NAME), published);
}

#[tokio::test]
async fn secrets_of_others_are_left_alone() {
    let fixture = Fixture::new(json!({"certificate-issuer": "local"}));
    fixture.start(0, false);
    fixture.ingress("a", "applied", &["applied.test"], json!({}));
    fixture.event("applied Issued", 1).await;
    let mut applied = fixture.secret("a", "applied").unwrap().value();
    applied["data"]["tls.crt"] = "bWluZQ==".into();
    fixture.put(SECRETS, "a", "applied", applied);
    fixture.put(SECRETS, "a", "own", json!({}));
    let certificate = json!({"spec": {"secretName": "managed"}});
    fixture.put(&ResourceId::new(CERT_MANAGER_CERTIFICATES), "a", "any", certificate);
    for (name, annotations) in [
        ("own", json!({})),
        ("managed", json!({})),
        ("shim", json!({"cert-manager.io/cluster-issuer": "production"})),
        ("lego", json!({"kubernetes.io/tls-acme": "true"})),
        ("out", json!({"kontiki.io/issue-certificates": "false"})),
    ] {
        fixture.ingress("a", name, &[&format!("{name}.test")], annotations);
    }
    fixture.ingress("b", "late", &["own.test"], json!({}));
    fixture.ingress("b", "witness", &["w.test"], json!({}));
    fixture.event("witness Issued", 1).await;
    let snapshot = fixture.store.snapshot();
    let names = snapshot.list(SECRETS, Some("a"), None).map(|it| it.key.name.to_string());
    assert_eq!(Vec::from_iter(names), ["applied", "own"]);
    assert_eq!(secret_data(&fixture.secret("a", "applied").unwrap())["tls.crt"], "mine");
    assert!(secret_data(&fixture.secret("a", "own").unwrap()).is_empty());
    assert!(fixture.secret("b", "late").is_none());
    assert!(fixture.event("late NotIssued", 1).await.contains("another namespace"));
}

#[tokio::test]
async fn local_cluster_leaves_the_name_of_the_secret_free() {
    let fixture = Fixture::new(json!({}));
    fixture.start(0, true);
    fixture.ingress("a", "web", &["a.test"], json!({}));
    fixture.event("web Issued", 1).await;
    assert!(fixture.certificate("a", "web").covers("a.test"));
    assert!(fixture.secret("a", "web").is_none());
    fixture.put(SECRETS, "a", "web", json!({}));
    let served =
        kontiki_queries::certificates::served_secret(&fixture.store.snapshot(), "a", "web");
    assert_eq!(&*served.unwrap().key.name, "web");
}

#[test]
fn settings_turn_the_issuer_off() {
    for (settings, is_local) in [
        (json!({}), false),
        (json!({"certificate-issuer": "none"}), true),
        (json!({"certificate-issuer": "local", "disable": "ingress"}), true),
    ] {
        let settings = kontiki_queries::cluster_settings(&Fixture::new(settings).store.snapshot());
        assert_eq!(Mode::new(&settings, is_local), None);
    }
}

#[test]
fn listener_asks_for_its_hostname_or_those_of_its_routes() {
    let fixture = Fixture::new(json!({}));
    let listener = |name: &str, hostname: &str, namespace: &str| {
        json!({"name": name, "hostname": hostname, "port": 443, "protocol": "HTTPS",
            "tls": {"certificateRefs": [{"name": name, "namespace": namespace}]}})
    };
    let listeners = [
        listener("any", "", "a"),
        listener("fixed", "f.test", "a"),
        listener("foreign", "g.test", "b"),
    ];
    fixture.put(GATEWAY_CLASSES, "", "own", json!({"spec": {"controllerName": CONTROLLER}}));
    let gateway = json!({"spec": {"gatewayClassName": "own", "listeners": listeners}});
    fixture.put(GATEWAYS, "a", "edge", gateway);
    let route = json!({"spec": {"parentRefs": [{"name": "edge"}], "hostnames": ["r.test"]}});
    fixture.put(HTTP_ROUTES, "a", "route", route);
    let snapshot = fixture.store.snapshot();
    let settings = kontiki_queries::cluster_settings(&snapshot);
    let found = requests::find(&snapshot, &settings, &Mode::Local);
    let found = found.iter().map(|it| format!("{} {:?}", it.secret.name, it.hosts));
    assert_eq!(Vec::from_iter(found), [r#"any {"r.test"}"#, r#"fixed {"f.test"}"#]);

    let mut index = kontiki_queries::GatewayIndex::default();
    index.update(&snapshot);
    assert_eq!(challenge_routes(&snapshot, index.gateways()), None);
    fixture.put(CONFIG_MAPS, "kube-system", CONFIG_MAP, json!({"data": {"t": "f.test t.k"}}));
    let routes = challenge_routes(&fixture.store.snapshot(), index.gateways()).unwrap();
    assert_eq!(routes.effective_rules()[0].listeners[0].port(), 80);
}
