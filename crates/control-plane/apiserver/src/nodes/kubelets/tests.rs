//! The choice of a kubelet's address, and the requests' paths. Nothing here opens a connection.

use kontiki_state::Key;
use serde_json::{Value, json};

use super::*;
use crate::nodes::tunnel::{LogOptions, NoNodes, RemoteCommand};
use crate::testing::{create, server};

/// The address at which a node with this status would be called, or the refusal.
async fn locate(version: &str, addresses: Value, port: u16) -> Option<Result<String, String>> {
    let server = server().await;
    let status = json!({"addresses": addresses, "nodeInfo": {"kubeletVersion": version},
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}});
    create(&server, "nodes", "", json!({"metadata": {"name": "n"}, "status": status})).await;
    let options = KubeletOptions { allow_loopback: false, own_ports: vec![6443] };
    let kubelets = Kubelets::new(Arc::new(NoNodes), server.store().clone(), options);
    *kubelets.tls.write() = Some(Arc::new(Trust::Insecure.client_config(None).unwrap()));
    let found = kubelets.find("n")?;
    Some(found.map(|kubelet| kubelet.address.to_string()).map_err(|status| status.message))
}

fn internal(address: &str) -> Value {
    json!([{"type": "InternalIP", "address": address}])
}

#[tokio::test]
async fn only_stock_kubelets_are_called_at_their_port() {
    for version in ["v1.37.0-kontiki.0.3.0", ""] {
        assert_eq!(locate(version, internal("192.0.2.1"), 10250).await, None);
    }
    let external = json!({"type": "ExternalIP", "address": "2001:db8::1"});
    let both = json!([external, internal("192.0.2.1")[0]]);
    assert_eq!(locate("v1.34.0", both, 0).await, Some(Ok("192.0.2.1:10250".into())));
    let found = locate("v1.34.0", json!([external]), 10251).await;
    assert_eq!(found, Some(Ok("[2001:db8::1]:10251".into())));
}

#[tokio::test]
async fn node_cannot_point_replicas_at_their_own_machine() {
    for (addresses, port, cause) in [
        (internal("127.0.0.1"), 10250, "it is a loopback address"),
        (internal("fe80::1"), 10250, "it is link-local"),
        (internal("192.0.2.1"), 6443, "replicas listen on it"),
        (json!([{"type": "Hostname", "address": "localhost"}]), 10250, "neither an InternalIP"),
    ] {
        let refusal = locate("v1.34.0", addresses, port).await.unwrap().unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn arguments_and_options_are_escaped() {
    let pod = Key::new(PODS, "team", "web");
    let channels = client::Channels { stdin: true, stdout: true, stderr: false, tty: true };
    let attach = RemoteCommand { container: "app".into(), ..RemoteCommand::default() };
    let exec = RemoteCommand { command: Some(vec!["sh".into(), "a&b c".into()]), ..attach.clone() };
    assert_eq!(
        paths::remote_command(&pod, &exec, channels),
        "/exec/team/web/app?command=sh&command=a%26b+c&input=1&output=1&tty=1"
    );
    let path = paths::remote_command(&pod, &attach, channels);
    assert_eq!(path, "/attach/team/web/app?input=1&output=1&tty=1");
    let options = LogOptions {
        container: Some("app".into()),
        follow: true,
        since_time: Some("2026-01-01T00:00:00+01:00".into()),
        tail_lines: Some(0),
        ..LogOptions::default()
    };
    let request =
        LogRequest { namespace: "team".into(), pod: "web".into(), pod_uid: "u".into(), options };
    assert_eq!(
        paths::logs(&request),
        "/containerLogs/team/web/app?follow=true&sinceTime=2026-01-01T00%3A00%3A00%2B01%3A00&tailLines=0"
    );
}
