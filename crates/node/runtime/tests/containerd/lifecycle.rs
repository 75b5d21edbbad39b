//! Tests of sandboxes and containers from their creation to their removal, and across restarts.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use futures::StreamExt as _;
use kontiki_runtime::{
    ContainerResources, ContainerSpec, ContainerState, Error, Event, EventKind, LogOptions,
    Runtime as _, SandboxSpec, labels,
};

use crate::node::{DIR, IMAGE, Node, client, container, path, pod, until};

#[tokio::test]
async fn container_reads_back_and_gets_any_signal() {
    let node = Node::start().await;
    let cri = &node.cri;
    let info = cri.info().await.unwrap();
    assert!(info.version.starts_with("containerd://"), "{info:?}");
    assert_eq!(info.root_dir, format!("{DIR}/root"));
    assert_eq!(Vec::from_iter(info.runtimes), ["", "plain", "runc"]);
    let mut events = cri.events(vec![(labels::NODE, "node".into())]).await.unwrap();
    let sandbox = node.sandbox(&pod("web")).await;
    let mut spec = container(&sandbox, "app", "trap 'exit 7' USR1; echo up; sleep 600 & wait");
    spec.labels.insert(labels::HEALTH_CHECK.into(), "x".repeat(5000));
    spec.resources.memory_bytes = Some(64 << 20);
    let id = cri.create(&spec).await.unwrap();
    assert!(matches!(cri.create(&spec).await, Err(Error::Conflict(_))));
    assert!(matches!(cri.run_sandbox(&pod("web")).await, Err(Error::Conflict(_))));
    assert_eq!(cri.inspect(&pod("web").name).await.unwrap().id, sandbox);
    let found = cri.inspect(&spec.name).await.unwrap();
    assert_eq!((&found.id, &found.name, &found.labels), (&id, &spec.name, &spec.labels));
    assert_eq!((found.state, found.resources), (ContainerState::Created, spec.resources));
    assert_eq!((found.image.as_str(), found.stop_signal.as_str()), (IMAGE, "SIGQUIT"));
    assert_eq!(found.image_id, cri.image(IMAGE).await.unwrap().unwrap().id);
    let listed = cri.list(vec![(labels::CONTAINER, "app".into())]).await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|it| &it.labels)), [&spec.labels]);

    cri.start(&id).await.unwrap();
    cri.start(&id).await.unwrap();
    node.wait_for_log(&id, "up").await;
    let network = cri.sandbox_network(&sandbox).await.unwrap().unwrap();
    assert_eq!(network.addresses[0].to_string(), "10.99.0.2");
    for id in [&id, &sandbox] {
        let namespace = format!("/proc/{}/ns/net", cri.inspect(id).await.unwrap().pid);
        assert_eq!(
            fs::metadata(namespace).unwrap().ino(),
            network.namespace.metadata().unwrap().ino()
        );
    }
    cri.kill(&id, "SIGUSR1").await.unwrap();
    let mut expect = async |id: &str, kind| {
        assert_eq!(events.next().await, Some(Event { id: id.into(), pod_uid: "uid".into(), kind }));
    };
    expect(&sandbox, EventKind::Started).await;
    expect(&id, EventKind::Started).await;
    expect(&id, EventKind::Died).await;
    let ended = cri.inspect(&id).await.unwrap();
    assert!(matches!(ended.state, ContainerState::Exited { code: 7, oom: false, .. }), "{ended:?}");
    assert_eq!(ended.log_path, format!("{DIR}/logs/ns_web_uid/app/0.log"));
    cri.kill(&id, "SIGKILL").await.unwrap();
    cri.stop_sandbox(&sandbox).await.unwrap();
    expect(&sandbox, EventKind::Died).await;
    assert_eq!(cri.sandbox_network(&sandbox).await, Ok(None));
    cri.remove(&sandbox).await.unwrap();
    expect(&id, EventKind::Removed).await;
    expect(&sandbox, EventKind::Removed).await;
    assert!(!path("logs/ns_web_uid").exists());
    assert!(matches!(cri.inspect(&id).await, Err(Error::NotFound(_))));
    assert_eq!((cri.remove(&id).await, cri.stop_sandbox(&sandbox).await), (Ok(()), Ok(())));
}

#[tokio::test]
async fn failures_name_their_cause() {
    let node = Node::start().await;
    let unknown = SandboxSpec { handler: "absent".into(), ..pod("web") };
    let sysctls = [("net.ipv4.absent".into(), "1".into())].into();
    for spec in [unknown, SandboxSpec { sysctls, ..pod("web") }] {
        let failed = node.cri.run_sandbox(&spec).await;
        assert!(matches!(&failed, Err(Error::Refused(it)) if it.contains("absent")), "{failed:?}");
        assert_eq!(node.cri.list(Vec::new()).await.unwrap(), []);
    }
    let sandbox = node.sandbox(&pod("web")).await;
    let entrypoint = Some(vec!["absent".into()]);
    let spec = ContainerSpec { entrypoint, ..container(&sandbox, "app", "") };
    let id = node.cri.create(&spec).await.unwrap();
    assert!(matches!(node.cri.start(&id).await, Err(Error::Refused(_))));
    let state = node.cri.inspect(&id).await.unwrap().state;
    assert!(
        matches!(&state, ContainerState::Exited { started_ms: 0, error, .. } if error.contains("absent")),
        "{state:?}"
    );
    assert_eq!(node.log(&id, &LogOptions::default()).await, "");
}

#[tokio::test]
async fn resources_are_enforced_resized_and_measured() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let script = "head -c 1000000 /dev/zero >/file; echo up; while :; do :; done";
    let mut spec = container(&sandbox, "app", script);
    let cpu_shares = Some(512);
    let memory_bytes = Some(64 << 20);
    spec.resources = ContainerResources { cpu_shares, cpu_quota_us: Some(10_000), memory_bytes };
    let id = node.run(&spec).await;
    node.wait_for_log(&id, "up").await;
    let throttled =
        async || node.cri.stats(&id).await.ok().filter(|it| it.throttling.throttled_ns > 0);
    let stats = until("throttling", throttled).await;
    assert!(stats.cpu_ns > 0 && stats.rss_bytes > 0 && stats.working_set_bytes > 0, "{stats:?}");
    assert!(stats.page_faults > stats.major_page_faults, "{stats:?}");
    let disk = node.cri.disk(&id).await.unwrap();
    assert!(disk.root_bytes >= 1_000_000 && disk.log_bytes > 0, "{disk:?}");

    let resized =
        ContainerResources { cpu_shares, cpu_quota_us: None, memory_bytes: Some(32 << 20) };
    node.cri.update(&id, resized).await.unwrap();
    assert_eq!(node.cri.inspect(&id).await.unwrap().resources, resized);
    let script = "cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes \
                  cpu.max cpu/cpu.cfs_quota_us 2>/dev/null";
    let limits = node.sh(&id, script).await;
    assert!(["33554432\n-1\n", "33554432\nmax 100000\n"].contains(&&*limits), "{limits}");
}

#[tokio::test]
async fn pod_survives_restarts_of_containerd_and_of_the_agent() {
    let mut node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let script = "trap 'echo after; exit' TERM; echo before; sleep 600 & wait";
    let id = node.run(&container(&sandbox, "app", script)).await;
    node.wait_for_log(&id, "before").await;
    let mut limited = container(&sandbox, "limited", "ulimit -n; hostname");
    limited.ulimits.insert("nofile".into(), (100, 200));
    let limited = node.cri.create(&limited).await.unwrap();
    let before = (node.cri.inspect(&id).await, node.cri.inspect(&sandbox).await);
    let follow = LogOptions { follow: true, ..LogOptions::default() };
    let followed = node.cri.logs(&id, &follow).await.unwrap();
    let events = node.cri.events(Vec::new()).await.unwrap();

    node.kill_containerd();
    events.count().await;
    let lost = node.cri.inspect(&id).await;
    node.restart_containerd().await;
    assert!(matches!(lost, Err(Error::Unreachable(_))), "{lost:?}");
    assert_eq!(node.cri.inspect(&id).await, before.0);

    node.cri = client();
    assert_eq!((node.cri.inspect(&id).await, node.cri.inspect(&sandbox).await), before);
    node.cri.start(&limited).await.unwrap();
    assert_eq!(node.log(&limited, &follow).await, "100\nweb\n");
    assert_eq!(node.output(&container(&sandbox, "new", "echo $HOSTNAME")).await, "web");
    node.cri.kill(&id, "SIGTERM").await.unwrap();
    assert_eq!(followed.map(Result::unwrap).collect::<Vec<_>>().await.concat(), b"before\nafter\n");
}

#[tokio::test]
async fn lists_may_exceed_the_size_of_a_message() {
    let node = Node::start().await;
    let cri = &node.cri;
    let large = "x".repeat(6 << 20);
    let web = node.sandbox(&pod("web")).await;
    let mut ids = vec![web.clone()];
    for name in ["a", "b", "c"] {
        let annotations = [("large".into(), large.clone())].into();
        let sandbox = node.sandbox(&SandboxSpec { annotations, ..pod(name) }).await;
        cri.stop_sandbox(&sandbox).await.unwrap();
        let mut spec = container(&web, name, "true");
        spec.labels.insert(labels::MESSAGE_PATH.into(), large.clone());
        ids.extend([cri.create(&spec).await.unwrap(), sandbox]);
    }
    assert_eq!(cri.inspect(&pod("a").name).await.unwrap().id, ids[2]);
    assert_eq!(cri.list(vec![(labels::NODE, "other".into())]).await.unwrap(), []);
    cri.remove_image(IMAGE).await.unwrap();
    assert!(cri.image(IMAGE).await.unwrap().is_some());
    for _ in 0..2 {
        let listed = cri.list(vec![(labels::NODE, "node".into())]).await.unwrap();
        assert_eq!(listed.len(), ids.len());
        assert!(listed.iter().all(|it| ids.contains(&it.id) && it.running == (it.id == web)));
        cri.remove(&ids.pop().unwrap()).await.unwrap();
    }
}
