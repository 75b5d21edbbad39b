//! Compose projects on a real node.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use kontiki_tests::runtime::is_docker;
use kontiki_tests::{LocalCluster, eventually, free_address};

use crate::busybox::{IMAGE, load_busybox};

/// The page at an address, if something serves one.
fn page(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response.lines().last()?.to_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn compose_projects_have_their_own_names_volumes_and_ports() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let file = cluster.scratch().join("compose.yaml");
    let line = |project: &'static str, words: &[&'static str]| {
        [&["compose", "-f", file.to_str().unwrap(), "-p", project], words].concat()
    };
    let compose = |project, words: &[&'static str]| cluster.run_ok(&line(project, words));
    let up = |project: &'static str, ports: &str| {
        // The service only starts if its volume has got the image's `/bin`.
        let text = format!(
            "services:
  my_db:
    image: {IMAGE}
    command: [/bin/busybox, sh, -c, 'echo {project} | /bin/busybox tee /index.html; exec /bin/busybox httpd -f -p 80']
    volumes: ['bin:/bin']
    ports: [{ports}]
    stop_grace_period: 0s
volumes: {{bin: {{}}}}"
        );
        std::fs::write(&file, text).unwrap();
        compose(project, &["up", "-d", "--wait"]);
    };
    let address = free_address();
    up("blog", &format!("'{address}:80'"));
    up("wiki", "");
    let served = eventually("the port is open", || async { page(&address) }).await;
    assert_eq!(served, "blog");
    assert!(compose("blog", &["ps"]).contains(&format!("{address}->80/tcp")));
    eventually("the log has the line", || async {
        (compose("wiki", &["logs"]) == "my_db-1  | wiki\n").then_some(())
    })
    .await;

    // A static busybox lacks the NSS libraries, so the script applies the search list itself.
    let lookup = r#"set -- $(/bin/busybox grep search /etc/resolv.conf); /bin/busybox nslookup -type=a "my_db.$2""#;
    for project in ["blog", "wiki"] {
        let selector = format!("app.kubernetes.io/part-of={project}");
        let kubectl = cluster.kubectl();
        let pods = kubectl.json(&["get", "pods", "-l", &selector]).await.unwrap();
        let expected =
            format!("Address: {}\n", pods["items"][0]["status"]["podIP"].as_str().unwrap());
        eventually("the name leads to the project's own service", || async {
            let found = cluster
                .kontiki(&line(project, &["exec", "my_db", "/bin/busybox", "sh", "-c", lookup]));
            String::from_utf8_lossy(&found.stdout).contains(&expected).then_some(())
        })
        .await;
    }
    let script = "/bin/busybox touch /bin/kept; exit 3${KUBERNETES_PORT}";
    let exited =
        cluster.kontiki(&line("blog", &["exec", "my_db", "/bin/busybox", "sh", "-c", script]));
    assert_eq!(exited.status.code(), Some(3));

    up("blog", "");
    eventually("the port is closed", || async { page(&address).is_none().then_some(()) }).await;
    compose("blog", &["exec", "my_db", "/bin/busybox", "ls", "/bin/kept"]);
    compose("blog", &["down", "--volumes"]);
    assert_eq!(compose("blog", &["ps", "--services"]), "");
    assert_eq!(compose("wiki", &["ps", "--services"]), "my_db\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn compose_services_keep_their_addresses_and_containers() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let file = cluster.scratch().join("compose.yaml");
    let address = free_address();
    let compose = |words: &[&str]| {
        cluster.run_ok(&[&["compose", "-f", file.to_str().unwrap(), "-p", "day"], words].concat())
    };
    // The page has a letter for each run of the container.
    let up = |letter: char| {
        let text = format!(
            "services:
  api:
    image: {IMAGE}
    command: [/bin/busybox, sh, -c, 'echo -n {letter} >>/index.html; exec /bin/busybox httpd -f -p 80']
    ports: ['{address}:80']
    stop_grace_period: 0s
  task:
    image: {IMAGE}
    command: [/bin/busybox, sh, -c, 'exit 3']"
        );
        std::fs::write(&file, text).unwrap();
        compose(&["up", "-d"]);
    };
    let serves = async |on_docker: &str| {
        let expected = if is_docker() { on_docker } else { &on_docker[..1] };
        eventually("the page is served", || async { page(&address).filter(|it| it == expected) })
            .await;
    };
    let kubectl = cluster.kubectl();
    let pod_ip = async || {
        let selector = "app.kubernetes.io/name=api";
        eventually("the pod reports its address", || async {
            let pods = kubectl.json(&["get", "pods", "-l", selector]).await.unwrap();
            pods["items"][0]["status"]["podIP"].as_str().map(str::to_owned)
        })
        .await
    };

    up('a');
    serves("a").await;
    let first = pod_ip().await;
    eventually("the task stays exited", || async {
        compose(&["ps", "-a", "task"]).contains("Exited (3)").then_some(())
    })
    .await;
    compose(&["restart", "api"]);
    serves("aa").await;

    compose(&["stop"]);
    assert_eq!(compose(&["ps", "--services"]), "");
    assert!(compose(&["ps", "-a", "api"]).contains("Exited (137)"));
    assert_eq!(page(&address), None);
    let slices = ["get", "endpointslices", "-l", "kubernetes.io/service-name=api"];
    eventually("the name has no address", || async {
        (!kubectl.json(&slices).await.unwrap().to_string().contains(&first)).then_some(())
    })
    .await;
    compose(&["start", "api"]);
    serves("aaa").await;
    compose(&["stop", "api"]);
    up('a');
    serves("aaaa").await;

    up('b');
    serves("b").await;
    assert_eq!(pod_ip().await, first);
}
