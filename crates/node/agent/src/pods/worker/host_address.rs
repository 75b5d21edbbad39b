//! Updates a running pod with the node's current addresses, as a kubelet does with each status.

use kontiki_agent_core::pod::PodExt as _;

use super::Worker;

impl Worker {
    /// Containers are not restarted, so their environment keeps the old address.
    pub(super) fn follow_host_address(&mut self) {
        let ip = self.deps.node.ip();
        let ipv6 = self.deps.network.node_ipv6();
        let addresses = &mut self.addresses;
        if self.state.is_terminal || (addresses.host_ip, addresses.host_ipv6) == (ip, ipv6) {
            return;
        }
        addresses.host_ip = ip;
        addresses.host_ipv6 = ipv6;
        if self.pod.on_host_network() {
            addresses.pod_ip = Some(ip);
            addresses.pod_ipv6 = ipv6;
            // Probes of the old address would fail and kill healthy containers. The probes start
            // again with the new address.
            self.probes.clear();
        }
    }
}
