//! Warns before the pod network runs out of ranges for new nodes.

use std::time::Duration;

use kontiki_apimachinery::cluster_network::{
    ClusterNetwork, HOLLOW_NODE_LABEL, IPV4_NODE_PREFIX_LEN, IPV6_NODE_PREFIX_LEN,
};
use kontiki_base::resources::NODES;
use kontiki_findings::{Finding, ObjectRef, reasons};

use crate::{Facts, Input};

reasons! {
    list: REASONS;

    POD_NETWORK_FILLING {
        name: "PodNetworkFilling",
        checks: [NODES],
        severity: Warning,
        hold: Duration::from_mins(5),
        page: "operate/pod-network#make-room-for-more-nodes",
        meaning: "Nodes use at least 80% of the ranges in `cluster-cidr`. A node that gets no \
                  range runs no pods.",
    }
}

const KEY: &str = "cluster-cidr";
const WARNING_PERCENT: usize = 80;

pub(super) fn finding(input: &Input<'_>) -> Option<Finding> {
    // The network of a local cluster cannot grow, and `kontiki start` checks that its nodes fit.
    if input.facts.is_local {
        return None;
    }
    let network = pod_network(input.facts)?;
    let n_ranges = n_ranges(network);
    let nodes = input.snapshot.list(NODES, None, None);
    let n_nodes = nodes.filter(|node| node.header.label(HOLLOW_NODE_LABEL).is_none()).count();
    if n_nodes * 100 < n_ranges * WARNING_PERCENT {
        return None;
    }
    let cause = format!(
        "The pod network {network} has ranges for {n_ranges} nodes, and the cluster has \
         {n_nodes}. A node that gets no range runs no pods."
    );
    let remedy = "Set `cluster-cidr` on every replica to a larger network that contains the \
                  current one. See `kontiki help operate/pod-network`.";
    Some(Finding::new(POD_NETWORK_FILLING, ObjectRef::new("", "Setting", "", KEY), cause, remedy))
}

/// The pod network of the leader, which assigns the ranges.
fn pod_network(facts: &Facts) -> Option<ClusterNetwork> {
    let leader = facts.replicas.iter().find(|replica| replica.name == facts.leader)?;
    let settings = &leader.answer.as_ref().ok()?.settings.as_ref()?.cluster;
    settings.iter().find(|setting| setting.key == KEY)?.value.as_ref()?.parse().ok()
}

/// How many nodes fit into the network. A node needs a range of each address family.
fn n_ranges(network: ClusterNetwork) -> usize {
    let ipv4_bits = IPV4_NODE_PREFIX_LEN.saturating_sub(network.ipv4.prefix_len());
    let ipv6_bits = network.ipv6.map(|it| IPV6_NODE_PREFIX_LEN.saturating_sub(it.prefix_len()));
    1 << ipv4_bits.min(ipv6_bits.unwrap_or(u8::MAX))
}

#[cfg(test)]
mod tests {
    use kontiki_client::settings::Source;
    use serde_json::json;

    use super::*;
    use crate::facts::testing::{Cluster, setting};
    use crate::testing::{NOW_MS, node, snapshot};

    fn cause(network: &str, n_nodes: usize) -> Option<String> {
        let mut cluster = Cluster::new();
        cluster.facts.leader = "cp2".into();
        let settings = cluster.replica(2).settings.as_mut().unwrap();
        settings.cluster.push(setting(KEY, Some(network), Source::File));
        let mut hollow = node("hollow", "True", 9000);
        hollow["metadata"]["labels"] = json!({HOLLOW_NODE_LABEL: "true"});
        let nodes = (0..n_nodes).map(|n| node(&format!("n{n}"), "True", 9000));
        let snapshot = snapshot(nodes.chain([hollow]));
        let input = Input { snapshot: &snapshot, facts: &cluster.facts, now_ms: NOW_MS };
        finding(&input).map(|it| it.cause)
    }

    #[test]
    fn warning_begins_at_four_fifths_of_the_smaller_family() {
        assert_eq!(cause("10.244.0.0/20", 12), None);
        assert!(cause("10.244.0.0/20", 13).unwrap().contains("16 nodes, and the cluster has 13"));
        assert_eq!(cause("10.244.0.0/18,fd00::/56", 13), None);
        assert!(cause("10.244.0.0/18,fd00::/60", 13).unwrap().contains("ranges for 16 nodes"));
    }
}
