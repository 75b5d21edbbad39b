//! Tests of each setting of a container or a sandbox, as the container's processes see it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use kontiki_runtime::{
    ContainerSpec, ContainerState, Device, Error, IdRange, LogOptions, Mount, Namespace,
    PortMapping, RecursiveReadOnly, Runtime as _, SandboxSpec, Seccomp,
};
use serde_json::json;

use crate::node::{Node, OPEN_FILES, container, mount_tmpfs, path, pod, until};

type Change = fn(&mut ContainerSpec);

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(String::from).collect()
}

fn volume(read_only: bool, recursion: RecursiveReadOnly, propagation: &'static str) -> Mount {
    let source = path("volume").display().to_string();
    Mount { source, target: "/volume".into(), read_only, recursion, propagation }
}

/// Checks the output of scripts, each in a container with a change.
async fn check(node: &Node, sandbox: &str, cases: &[(Change, &str, &str)]) {
    for (change, script, expected) in cases {
        let mut spec = container(sandbox, "app", script);
        change(&mut spec);
        assert_eq!(node.output(&spec).await, *expected, "{script}");
    }
}

#[tokio::test]
async fn defaults_are_dockers_with_and_without_our_base_spec() {
    let node = Node::start().await;
    let script = "grep -E 'CapEff|NoNewPrivs|Seccomp:' /proc/1/status; ulimit -n; ulimit -Hn; \
                  wc -c </proc/keys; grep -c ' /proc/sys proc ro' /proc/mounts; \
                  grep -c ' /dev/shm .*size=65536k' /proc/mounts; \
                  cat /proc/sys/net/ipv4/ip_unprivileged_port_start";
    let expected = format!(
        "CapEff: 00000000a80425fb NoNewPrivs: 0 Seccomp: 0 {OPEN_FILES} {OPEN_FILES} 0 1 1 0"
    );
    for handler in ["", "plain"] {
        let sandbox = node.sandbox(&SandboxSpec { handler: handler.into(), ..pod("web") }).await;
        assert_eq!(node.output(&container(&sandbox, "app", script)).await, expected);
        node.cri.remove(&sandbox).await.unwrap();
    }
}

#[tokio::test]
async fn users_and_confinement_take_effect() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let ids = "id -u; id -G";
    let cases: &[(Change, _, _)] = &[
        (|it| it.user = Some("app".into()), ids, "1000 1001 29"),
        (|it| it.user = Some("app:video".into()), ids, "1000 44"),
        (|it| it.user = Some("5:6".into()), ids, "5 6"),
        (|it| it.groups = words("video 7"), ids, "0 0 7 44"),
        (
            |it| (it.cap_add, it.cap_drop) = (words("NET_ADMIN"), words("ALL")),
            "grep CapEff /proc/1/status",
            "CapEff: 0000000000001000",
        ),
        (
            |it| (it.no_new_privileges, it.seccomp) = (true, Seccomp::Default),
            "grep -E 'NoNewPrivs|Seccomp:' /proc/1/status",
            "NoNewPrivs: 1 Seccomp: 2",
        ),
        (
            |it| {
                let rule = json!({"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"});
                let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]});
                it.seccomp = Seccomp::Profile(profile.to_string());
            },
            "mkdir /a 2>/dev/null || echo denied",
            "denied",
        ),
        (|it| it.read_only_root = true, "touch /a 2>/dev/null || echo denied", "denied"),
        (|it| it.unmasked_proc = true, "grep -cE ' /proc/(sys|keys) ' /proc/mounts", "0"),
    ];
    check(&node, &sandbox, cases).await;
}

#[tokio::test]
async fn strict_groups_leave_out_the_images_groups_and_the_user_is_reported() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let spec = |name: &str, strict_groups: bool| ContainerSpec {
        user: Some("1000".into()),
        groups: words("7"),
        strict_groups,
        ..container(&sandbox, name, "id -G; exec sleep 600")
    };
    let info = node.cri.info().await.unwrap();
    assert_eq!(info.strict_groups, !info.version.starts_with("containerd://1."), "{info:?}");
    if !info.strict_groups {
        let result = node.cri.create(&spec("strict", true)).await;
        assert!(matches!(&result, Err(Error::Refused(it)) if it.contains("Strict")), "{result:?}");
        return;
    }
    for (spec, printed, groups) in [
        (spec("merge", false), "1001 7 29\n", vec![7, 29, 1001]),
        (spec("strict", true), "1001 7\n", vec![7, 1001]),
    ] {
        let id = node.run(&spec).await;
        node.wait_for_log(&id, "\n").await;
        assert_eq!(node.log(&id, &LogOptions::default()).await, printed);
        assert_eq!(node.sh(&id, "id -G").await, printed);
        let mut user = node.cri.inspect(&id).await.unwrap().user.unwrap();
        user.supplemental_groups.sort_unstable();
        assert_eq!((user.uid, user.gid, user.supplemental_groups), (1000, 1001, groups));
    }
}

#[tokio::test]
async fn process_settings_and_devices_take_effect() {
    let node = Node::start().await;
    let sysctls = [("net.ipv4.tcp_keepalive_time".into(), "77".into())].into();
    let sandbox = node.sandbox(&SandboxSpec { sysctls, ..pod("web") }).await;
    let cases: &[(Change, _, _)] = &[
        (|it| it.entrypoint = Some(Vec::new()), "", "default"),
        (
            |it| (it.env, it.working_dir) = (words("A=b=c"), Some("/new".into())),
            "echo $A $PWD; cat /proc/sys/net/ipv4/tcp_keepalive_time",
            "b=c /new 77",
        ),
        (|it| it.oom_score_adj = 999, "cat /proc/1/oom_score_adj", "999"),
        (|it| it.cdi_devices = words("example.com/test=a"), "echo $FROM_CDI", "yes"),
        (
            |it| {
                let source = "/dev/zero".into();
                let target = "/dev/own".into();
                it.devices.push(Device { source, target, read_only: true });
            },
            "head -c 3 /dev/own | wc -c",
            "3",
        ),
    ];
    check(&node, &sandbox, cases).await;
    let refused: [(Change, _); 6] = [
        (|it| it.apparmor = "profile".into(), "apparmor"),
        (|it| it.groups = words("absent"), "absent"),
        (|it| it.mounts.push(volume(false, RecursiveReadOnly::Disabled, "")), "does not exist"),
        (|it| it.network = Namespace::Host, "network"),
        (|it| it.runtime = "plain".into(), "handler"),
        (|it| it.seccomp = Seccomp::Profile("{".into()), "seccomp"),
    ];
    for (change, expected) in refused {
        let mut spec = container(&sandbox, "app", "");
        change(&mut spec);
        let result = node.cri.create(&spec).await;
        assert!(matches!(&result, Err(Error::Refused(it)) if it.contains(expected)), "{result:?}");
    }
}

#[tokio::test]
async fn init_reaps_and_forwards_signals_and_commands_inherit_limits() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let mut spec = container(&sandbox, "app", "echo up; exec sleep 600");
    spec.init = true;
    spec.read_only_root = true;
    spec.user = Some("app".into());
    spec.stop_signal = Some("SIGINT".into());
    spec.ulimits.insert("nofile".into(), (100, 200));
    let id = node.run(&spec).await;
    node.wait_for_log(&id, "up").await;
    assert_eq!(node.sh(&id, "ulimit -n; ulimit -Hn").await, "100\n200\n");
    let orphan = node.sh(&id, "(sleep 600 >/dev/null 2>&1 & echo $!)").await;
    node.sh(&id, &format!("kill {orphan}")).await;
    let is_gone = async || node.sh(&id, &format!("ls -d /proc/{orphan}")).await.contains("No such");
    until("the orphan's end", async || is_gone().await.then_some(())).await;
    assert_eq!(node.cri.inspect(&id).await.unwrap().stop_signal, "SIGINT");
    node.cri.kill(&id, "SIGTERM").await.unwrap();
    let ended = async || node.cri.inspect(&id).await.ok().filter(|it| !it.state.is_running());
    assert!(matches!(
        until("the end", ended).await.state,
        ContainerState::Exited { code: 143, .. }
    ));
}

#[tokio::test]
async fn mounts_have_their_access_and_propagation() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    mount_tmpfs(path("volume/inner"));
    let script =
        "for d in /volume /volume/inner; do touch $d/a 2>/dev/null && echo rw || echo ro; done";
    let mut cases: Vec<(Change, _, _)> = vec![
        (|it| it.mounts.push(volume(false, RecursiveReadOnly::Disabled, "")), script, "rw rw"),
        (|it| it.mounts.push(volume(true, RecursiveReadOnly::Disabled, "")), script, "ro rw"),
    ];
    let mut recursive = container(&sandbox, "app", script);
    recursive.mounts.push(volume(true, RecursiveReadOnly::Enabled, ""));
    if node.cri.info().await.unwrap().recursive_read_only.contains("") {
        assert_eq!(node.output(&recursive).await, "ro ro");
        cases.push((
            |it| it.mounts.push(volume(true, RecursiveReadOnly::IfPossible, "")),
            script,
            "ro ro",
        ));
    } else {
        assert!(matches!(node.cri.create(&recursive).await, Err(Error::Refused(_))));
    }
    check(&node, &sandbox, &cases).await;
    for (propagation, expected) in [("rprivate", "0\n"), ("rslave", "1\n")] {
        let mut spec = container(&sandbox, propagation, "sleep 600");
        spec.mounts.push(volume(false, RecursiveReadOnly::Disabled, propagation));
        let id = node.run(&spec).await;
        mount_tmpfs(path("volume").join(propagation));
        assert_eq!(
            node.sh(&id, &format!("grep -c volume/{propagation} /proc/mounts")).await,
            expected
        );
    }
}

#[tokio::test]
async fn namespaces_are_shared_as_requested() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&SandboxSpec { shares_pid: true, ..pod("web") }).await;
    let target = node
        .run(&container(&sandbox, "target", "echo up >/dev/shm/a; echo up; exec sleep 600"))
        .await;
    node.wait_for_log(&target, "up").await;
    for (pid, expected) in [(&sandbox, "/pause up"), (&target, "sleep up")] {
        let script = r"tr '\0' '\n' </proc/1/cmdline | head -1; cat /dev/shm/a";
        let spec =
            ContainerSpec { pid: Namespace::Of(pid.clone()), ..container(&sandbox, "app", script) };
        assert_eq!(node.output(&spec).await, expected);
    }
    let network = Namespace::Host;
    let ipc = Namespace::Host;
    let pid = Namespace::Host;
    let host =
        node.sandbox(&SandboxSpec { network, ipc, pid, hostname: None, ..pod("host") }).await;
    assert_eq!(node.cri.sandbox_network(&host).await, Ok(None));
    let mut spec =
        container(&host, "app", "for n in net ipc pid; do readlink /proc/self/ns/$n; done");
    spec.network = Namespace::Host;
    spec.ipc = Namespace::Host;
    spec.pid = Namespace::Host;
    spec.labels.insert(kontiki_runtime::labels::POD_NAME.into(), "host".into());
    let own = ["net", "ipc", "pid"].map(|name| {
        fs::read_link(format!("/proc/thread-self/ns/{name}")).unwrap().display().to_string()
    });
    assert_eq!(node.output(&spec).await, own.join(" "));
}

#[tokio::test]
async fn user_namespace_maps_processes_and_volumes() {
    let node = Node::start().await;
    let user_namespace = Some(IdRange { first: 131_072, length: 65_536 });
    let pod = SandboxSpec { user_namespace, ..pod("web") };
    let info = node.cri.info().await.unwrap();
    if !info.user_namespaces.contains("") {
        let runc = std::path::Path::new(&std::env::var("KONTIKI_CONTAINERD").unwrap()).join("runc");
        let version = std::process::Command::new(runc).arg("--version").output().unwrap().stdout;
        let is_old_runc = version.starts_with(b"runc version 1.1.");
        assert!(is_old_runc || info.version.starts_with("containerd://1."), "{info:?}");
        assert!(matches!(node.cri.run_sandbox(&pod).await, Err(Error::Refused(_))));
        return;
    }
    let sandbox = node.sandbox(&pod).await;
    assert!(node.cri.sandbox_network(&sandbox).await.unwrap().is_some());
    fs::create_dir(path("volume")).unwrap();
    let mut spec = container(&sandbox, "app", "touch /volume/a; echo up; sleep 600");
    spec.mounts.push(volume(false, RecursiveReadOnly::Disabled, ""));
    spec.init = true;
    let id = node.run(&spec).await;
    node.wait_for_log(&id, "up").await;
    assert_eq!(node.sh(&id, "xargs </proc/self/uid_map").await, "0 131072 65536\n");
    assert_eq!(path("volume/a").metadata().unwrap().uid(), 0);
}

#[tokio::test]
async fn pod_has_its_cgroup_and_cni_plugins_get_its_ports_and_annotations() {
    let node = Node::start().await;
    let port = PortMapping { protocol: "UDP", host_ip: None, host_port: 8053, pod_port: 53 };
    let annotations = [("example.com/a".into(), "b".into())].into();
    // Any other parent would stay on the machine.
    let cgroup_parent = "/".into();
    let spec = SandboxSpec { host_ports: vec![port], annotations, cgroup_parent, ..pod("web") };
    let sandbox = node.sandbox(&spec).await;
    let app = node.run(&container(&sandbox, "app", "sleep 600")).await;
    for id in [&sandbox, &app] {
        let pid = node.cri.inspect(id).await.unwrap().pid;
        let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        assert!(cgroups.contains(&format!(":/{id}\n")), "{cgroups}");
    }
    let call = fs::read(format!("/var/lib/cni/results/test-{sandbox}-eth0")).unwrap();
    let arguments = &serde_json::from_slice::<serde_json::Value>(&call).unwrap()["capabilityArgs"];
    assert_eq!(
        arguments["portMappings"],
        json!([{"HostPort": 8053, "ContainerPort": 53, "Protocol": "udp", "HostIP": ""}])
    );
    assert_eq!(arguments["io.kubernetes.cri.pod-annotations"]["example.com/a"], "b");
}
