//! Cluster DNS and NetworkPolicies, tested with a real resolver and real packets.

use kontiki_tests::{Kubectl, LocalCluster, eventually};

use crate::busybox::{IMAGE, load_busybox, page_at, run_in};

/// Plain pods instead of Deployments, so that their names are predictable.
fn manifest() -> String {
    let pod = |name: &str, extra: &str| {
        format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  terminationGracePeriodSeconds: 0
  {extra}
  containers:
  - name: main
    image: {IMAGE}
    command: [/bin/busybox, sh, -c, 'echo {name} > /index.html; exec /bin/busybox httpd -f -p 8080']
    ports: [{{name: http, containerPort: 8080}}]
---
"
        )
    };
    let service = |name: &str, spec: &str| {
        format!("apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {spec}\n---\n")
    };
    let ports = "ports: [{name: http, port: 80, targetPort: http}]";
    [
        pod("web", ""),
        pod("db-0", "hostname: db-0\n  subdomain: db"),
        pod("client", ""),
        pod("stranger", ""),
        pod("on-host", "hostNetwork: true\n  dnsPolicy: ClusterFirstWithHostNet")
            .replace("exec /bin/busybox httpd -f -p 8080", "exec /bin/busybox sleep 3600"),
        service("web", &format!("{{selector: {{app: web}}, {ports}}}")),
        service("db", &format!("{{selector: {{app: db-0}}, clusterIP: None, {ports}}}")),
        service("elsewhere", "{type: ExternalName, externalName: web.default.svc.cluster.local}"),
    ]
    .concat()
}

/// Like `page_at`, for a Service name. It resolves the name with `nslookup`, because a static
/// busybox lacks the NSS libraries.
async fn page(kubectl: &Kubectl, pod: &str, name: &str, port: u16) -> Option<String> {
    let full = format!("{name}.default.svc.cluster.local");
    let found = run_in(kubectl, pod, &["nslookup", "-type=a", &full]).await?;
    let mut lines = found.lines().rev();
    let address = lines.find_map(|line| line.strip_prefix("Address: "))?;
    page_at(kubectl, pod, address, port).await
}

const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  - from: [{podSelector: {matchLabels: {app: client}}}]
    ports: [{port: http}]
";

#[tokio::test(flavor = "multi_thread")]
async fn pods_resolve_names_and_network_policies_isolate_them() {
    check_names_and_policies(&LocalCluster::up(1, 2)).await;
}

/// Starts pods and Services, resolves their names, and adds and removes a NetworkPolicy.
pub async fn check_names_and_policies(cluster: &LocalCluster) {
    load_busybox();
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest()).await.unwrap();
    for pod in ["web", "db-0", "client", "stranger", "on-host"] {
        let pod = format!("pod/{pod}");
        let wait = ["wait", "--for=condition=Ready", &pod, "--timeout=60s"];
        kubectl.run(&wait).await.unwrap();
    }
    for (pod, name, port, expected) in [
        ("client", "web", 80, "web"),
        ("client", "elsewhere", 80, "web"),
        ("client", "db-0.db", 8080, "db-0"),
        ("web", "web", 80, "web"),
        ("on-host", "web", 80, "web"),
    ] {
        eventually(&format!("{pod} gets {name}"), || async {
            let page = page(&kubectl, pod, name, port).await?;
            (page == expected).then_some(())
        })
        .await;
    }
    let name = "_http._tcp.db.default.svc.cluster.local";
    let lookup = run_in(&kubectl, "client", &["nslookup", "-type=srv", name]).await;
    let response = lookup.unwrap();
    assert!(response.contains("8080 db-0.db.default.svc"), "{response}");

    kubectl.apply(POLICY).await.unwrap();
    eventually("the policy blocks other pods", || async {
        let page = page(&kubectl, "stranger", "web", 80).await;
        page?.is_empty().then_some(())
    })
    .await;
    let seen = page(&kubectl, "client", "web", 80).await;
    assert_eq!(seen.as_deref(), Some("web"));
    kubectl.run(&["delete", "networkpolicy", "web"]).await.unwrap();
    eventually("other pods are allowed again", || async {
        let page = page(&kubectl, "stranger", "web", 80).await?;
        (page == "web").then_some(())
    })
    .await;
}
