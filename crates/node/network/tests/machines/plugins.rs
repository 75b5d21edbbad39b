//! Tests the calls of CNI plugins and their cleanup. Needs root, like the agent, to bind-mount
//! network namespaces.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;

use kontiki_network::linux::cni::{Cni, Plugins};
use kontiki_network::{HostPort, PodAttachment, Protocol};

/// A plugin that logs its calls and returns a fixed address.
const PLUGIN: &str = r#"#!/bin/sh
[ -z "$CNI_NETNS" ] || held=$(stat -f -c %T "$CNI_NETNS")
echo "$CNI_COMMAND $CNI_CONTAINERID $CNI_IFNAME $held $(cat)" >>"$CNI_PATH/calls"
[ "$CNI_COMMAND" = ADD ] && echo '{"cniVersion":"1.0.0","ips":[{"address":"10.9.8.7/24"}]}'
exit 0
"#;

const LIST: &str = r#"{"name":"n","cniVersion":"0.4.0","cniVersions":["1.0.0","9.0.0"],"plugins":[
    {"type":"one"},{"type":"two","capabilities":{"portMappings":true}}]}"#;

#[tokio::test]
async fn cni_chain_runs_add_once_and_del_in_reverse_order() {
    let dir = std::env::temp_dir().join(format!("kontiki-cni-{}", std::process::id()));
    let [config_dir, bin_dir, state_dir] = ["net.d", "bin", "cni"].map(|it| dir.join(it));
    fs::create_dir_all(&config_dir).unwrap();
    fs::create_dir_all(&bin_dir).unwrap();
    for name in ["one", "two"] {
        let path = bin_dir.join(name);
        fs::write(&path, PLUGIN).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let plugins = Plugins::new(Cni::new(&dir, Some(&config_dir), &bin_dir));
    let port = PodAttachment {
        pod_uid: "u".into(),
        sandbox: "s".into(),
        pid: std::process::id(),
        host_ports: vec![HostPort { ip: None, protocol: Protocol::Tcp, port: 8080, pod_port: 80 }],
        ..PodAttachment::default()
    };
    let reason = plugins.ready().await.unwrap_err().to_string();
    assert!(reason.contains("no configuration in"), "{reason}");
    fs::write(config_dir.join("10-first.conflist"), LIST).unwrap();
    fs::write(config_dir.join("20-other.conf"), "{}").unwrap();
    plugins.ready().await.unwrap();
    for _ in 0..2 {
        let address = plugins.add(&port, None).await.unwrap();
        assert_eq!(address, Ipv4Addr::new(10, 9, 8, 7));
    }
    let records = plugins.records("u");
    fs::rename(bin_dir.join("two"), bin_dir.join("away")).unwrap();
    plugins.undo(records.clone()).await;
    assert_eq!(plugins.pods(), BTreeSet::from(["u".to_owned()]));
    fs::rename(bin_dir.join("away"), bin_dir.join("two")).unwrap();
    let cut_off = state_dir.join("v_s.json");
    fs::write(&cut_off, r#"{"netw"#).unwrap();
    for _ in 0..2 {
        plugins.undo(records.clone()).await;
        plugins.undo(vec![cut_off.clone()]).await;
    }
    assert!(records.len() == 1 && plugins.pods().is_empty());
    assert_eq!(fs::read_dir(&state_dir).unwrap().count(), 0);

    let newer = LIST.replace("9.0.0", "1.1.0");
    fs::write(config_dir.join("10-first.conflist"), newer).unwrap();
    plugins.ready().await.unwrap();
    let calls = fs::read_to_string(bin_dir.join("calls")).unwrap();
    let calls: Vec<&str> = calls.lines().collect();
    assert_eq!(calls.len(), 6, "{calls:?}");
    assert!(calls[0].starts_with("ADD s eth0 nsfs ") && !calls[0].contains("prevResult"));
    assert!(calls[0].contains(r#""cniVersion":"1.0.0""#) && !calls[0].contains("hostPort"));
    assert!(calls[1].contains(r#""type":"two""#) && calls[1].contains("10.9.8.7"));
    assert!(calls[1].contains(r#""hostPort":8080"#) && !calls[1].contains("capabilities"));
    assert!(calls[2].starts_with("DEL s eth0 nsfs ") && calls[2].contains(r#""type":"two""#));
    assert!(calls[4].starts_with("STATUS ") && calls[4].contains(r#""type":"one""#));
    fs::remove_dir_all(&dir).unwrap();
}
