//! Tests Compose services behind the proxy of a real node.

use std::net::SocketAddr;

use kontiki_tests::{LocalCluster, eventually};

use crate::busybox::{IMAGE, load_busybox};
use crate::ingress::get;

/// The keys of a service whose pods serve `page` at port 8000.
fn web_server(page: &str) -> String {
    format!(
        "image: {IMAGE}
    command: [/bin/busybox, sh, -c, 'echo {page} >/index.html; exec /bin/busybox httpd -f -p 8000']
    expose: [8000]
    restart: always
    stop_grace_period: 0s"
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn compose_services_answer_behind_ingresses() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let file = cluster.scratch().join("compose.yaml");
    let line = |words: &[&'static str]| {
        [&["compose", "-f", file.to_str().unwrap(), "-p", "shop"], words].concat()
    };
    let compose = |words: &[&'static str]| cluster.run_ok(&line(words));
    // The separate networks give the project NetworkPolicies.
    let write = |domain: &str| {
        let web = web_server("shop");
        let admin = web_server("admin");
        let text = format!(
            "services:
  web:
    {web}
    x-domain: '{domain}'
  admin:
    {admin}
    networks: [back]
    healthcheck: {{test: [CMD, /bin/busybox, test, -e, /healthy], interval: 1s}}
networks: {{back: {{internal: true}}}}"
        );
        std::fs::write(&file, text).unwrap();
    };
    let (http, https) = cluster.settings().ingress_ports;
    let proxy = SocketAddr::from((kontiki_config::primary_address(), http));
    let responds = async |host: &str, status: &str, body: &str| {
        let head = format!("/ HTTP/1.1\r\nHost: {host}");
        let start = format!("HTTP/1.1 {status}");
        eventually("the proxy responds as expected", || async {
            get(proxy, &head).await.filter(|it| it.starts_with(&start) && it.contains(body))
        })
        .await;
    };
    let ingresses = async || kubectl.run(&["get", "ingresses", "-o", "name"]).await.unwrap();

    // A host that another namespace uses is refused, and a dry run creates nothing.
    let rule = "--rule=taken.example.com/*=other:80";
    let words = ["create", "ingress", "other", "-n", "kube-system", "--class=kontiki", rule];
    kubectl.run(&words).await.unwrap();
    write("taken.example.com");
    let refused = cluster.kontiki(&line(&["up"]));
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("kube-system/other"), "{error}");
    write("shop.example.com");
    let plan = compose(&["up", "--dry-run"]);
    assert!(plan.contains("+ Ingress web-domain is created"), "{plan}");
    assert_eq!(kubectl.run(&["get", "deployments,ingresses", "-o", "name"]).await.unwrap(), "");

    let output = compose(&["up"]);
    let url = format!("web answers at https://shop.example.com.localhost:{https}/\n");
    assert!(output.ends_with(&url), "{output}");
    // `up` recognizes the proxy's own responses by these texts.
    responds("shop.example.com", "308", "redirecting to the URL in the Location header").await;
    responds("no.example.com", "404", "no Ingress or route matches this host and path").await;
    let plan = compose(&["up", "--dry-run"]);
    assert!(plan.contains("= Deployment web is unchanged"), "{plan}");

    // A user's own Ingress reaches a port of `expose`, but only in a healthy container.
    eventually("the headless Service lists the unhealthy pod", || async {
        let endpoints = kubectl.json(&["get", "endpoints", "admin"]).await.ok()?;
        endpoints.pointer("/subsets/0/addresses/0").map(drop)
    })
    .await;
    let rule = "--rule=admin.example.com/*=admin:8000";
    kubectl.run(&["create", "ingress", "admin", "--class=kontiki", rule]).await.unwrap();
    responds("admin.example.com", "503", "no ready endpoints").await;
    compose(&["exec", "admin", "/bin/busybox", "touch", "/healthy"]);
    responds("admin.example.com", "200", "admin").await;

    write("");
    let plan = compose(&["up", "--dry-run"]);
    assert!(plan.contains("- Ingress web-domain is deleted"), "{plan}");
    assert!(plan.contains("~ Deployment web gets new containers"), "{plan}");
    assert!(ingresses().await.contains("web-domain"));
    compose(&["down"]);
    assert_eq!(ingresses().await.trim(), "ingress.networking.k8s.io/admin");
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_tasks_and_logs_outlast_a_release() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let file = cluster.scratch().join("compose.yaml");
    let compose = |words: &[&str]| {
        cluster.run_ok(&[&["compose", "-f", file.to_str().unwrap(), "-p", "shop"], words].concat())
    };
    let release = |version: u32| {
        let web = web_server(&format!("version {version}; echo started {version}; echo"));
        let text = format!(
            "services:
  web:
    {web}
    x-domain: {{name: shop.example.com, redirect_from: www.example.com}}
    deploy: {{update_config: {{order: stop-first}}}}
  tick:
    image: {IMAGE}
    command: [/bin/busybox, echo, tick]
    x-schedule: '@every 3s'
    stop_grace_period: 0s"
        );
        std::fs::write(&file, text).unwrap();
        compose(&["up"])
    };
    let output = release(1);
    let (http, https) = cluster.settings().ingress_ports;
    let origin = format!("https://shop.example.com.localhost:{https}");
    assert!(output.ends_with(&format!("redirects to {origin}/\n")), "{output}");
    let proxy = SocketAddr::from((kontiki_config::primary_address(), http));
    eventually("the redirect keeps the path and the query", || async {
        let response = get(proxy, "/a?b HTTP/1.1\r\nHost: www.example.com.localhost").await;
        response.filter(|it| it.contains(&format!(": {origin}/a?b\r\n")))
    })
    .await;
    eventually("the task has run", || async {
        compose(&["ps", "tick"]).contains("last run succeeded").then_some(())
    })
    .await;
    compose(&["stop", "tick"]);
    assert!(compose(&["ps", "-a", "tick"]).contains("(UTC), stopped"));

    compose(&["maintenance", "on"]);
    let output = release(2);
    assert!(output.contains("web still shows its maintenance page"), "{output}");
    assert!(compose(&["ps", "tick"]).contains("next run in"));
    assert!(compose(&["maintenance", "off"]).starts_with("web: maintenance is off"));

    let logs = |flags: &[&str]| compose(&[&["logs", "--no-log-prefix", "web"], flags].concat());
    let current = "version 2\nstarted 2\n";
    let both = "version 1\nstarted 1\nversion 2\nstarted 2\n";
    eventually("the first container is gone", || async {
        (logs(&[]) == current && logs(&["--since", "1h"]) == both).then_some(())
    })
    .await;
    assert_eq!(logs(&["--since", "1h", "--tail", "3"]), "started 1\nversion 2\nstarted 2\n");
    assert_eq!(logs(&["--since", "1h", "--current"]), current);
    assert_eq!(logs(&["--since", "2100-01-01T00:00:00Z"]), "");
    compose(&["down"]);
    assert_eq!(cluster.kubectl().run(&["get", "cronjobs,jobs", "-o", "name"]).await.unwrap(), "");
}
