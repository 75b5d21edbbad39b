//! Tests pods on a node whose address changes.

use super::*;

#[tokio::test(start_paused = true)]
async fn running_pods_follow_the_nodes_address_without_a_restart() {
    for (host_network, pod_ip) in [(false, "10.244.1.2"), (true, "198.51.100.7")] {
        let mut pod = one_container(json!({}));
        pod["spec"]["hostNetwork"] = host_network.into();
        let mut rig = Rig::new(pod).await;
        rig.advance(SECOND).await;
        let n_created = rig.count("create");
        let addresses = &rig.agent.node.addresses;
        addresses.send_modify(|it| it.ip = [198, 51, 100, 7].into());
        let status = rig.advance(SECOND).await.status();
        assert_eq!(status.host_ip.as_deref(), Some("198.51.100.7"));
        assert_eq!(status.pod_ip.as_deref(), Some(pod_ip));
        assert_eq!(rig.count("create"), n_created);
    }
}
