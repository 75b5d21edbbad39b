//! The fixed part of a node's nftables rules: sets and maps, which `rules` fills, and the hooks
//! that look packets up in them.

use std::net::Ipv4Addr;

use super::pick::{MARK, MARK_INVERSE, MASQUERADED, PICKED};
use crate::isolation::proxy_class;
use crate::{Address, Cidr, Features, SocketAddress};

/// The name of an empty chain that marks the table as written by a release with a traffic process.
/// The tables of earlier releases lack this chain.
pub const MARKER_CHAIN: &str = "traffic_process";

/// The parameters of the fixed part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame<A = Ipv4Addr> {
    pub features: Features,
    /// Whether packets from other machines are translated.
    pub lan_access: bool,
    pub table: String,
    pub bridge: String,
    pub pod_cidr: Cidr<A>,
    /// The size of the pod CIDR; 0 if CNI plugins assign addresses.
    pub n_pods: u64,
    pub cluster_cidr: Cidr<A>,
    pub service_cidr: Cidr<A>,
    /// The cluster's DNS address and this node's DNS server, if one serves this family.
    pub dns: Option<(A, SocketAddress<A>)>,
}

/// The `hairpin` element that matches a pod's packets to itself.
pub(super) fn to_itself<A: Address>(ip: A) -> String {
    format!("{ip} . {ip}")
}

impl<A: Address> Frame<A> {
    /// The definition of the table without any Services.
    pub fn text(&self) -> String {
        let parts =
            [self.maps(), self.lookups(), self.translation(), self.refusals(), self.isolation()];
        let family = A::NFT_FAMILY;
        let table = &self.table;
        let body = parts.concat();
        format!("table {family} {table} {{\n{body}  chain {MARKER_CHAIN} {{\n  }}\n}}\n")
    }

    /// The sets and maps. All are empty, except for `hairpin`.
    fn maps(&self) -> String {
        let kind = A::TYPE;
        // A pod that connects to itself through a service must see another source address.
        let own: Vec<String> = (0..self.n_pods)
            .filter_map(|offset| self.pod_cidr.nth(offset))
            .map(to_itself)
            .collect();
        let own = if own.is_empty() {
            String::new()
        } else {
            format!("elements = {{ {} }}", own.join(", "))
        };
        format!(
            "  set hairpin {{ type {kind} . {kind}; {own} }}
  map services {{ type {kind} . inet_proto . inet_service : verdict; }}
  map endpoints {{ type {kind} . inet_proto . inet_service . mark : {kind} . inet_service; }}
  map node_ports {{ type inet_proto . inet_service : verdict; }}
  map node_endpoints {{ type inet_proto . inet_service . mark : {kind} . inet_service; }}
  map host_ports {{ type inet_proto . inet_service : {kind} . inet_service; }}
  map host_ports_at {{ type {kind} . inet_proto . inet_service : {kind} . inet_service; }}
  map refused {{ type {kind} . inet_proto . inet_service : verdict; }}
  map refused_node_ports {{ type inet_proto . inet_service : verdict; }}
  map isolated_in {{ type {kind} : verdict; }}
  map isolated_out {{ type {kind} : verdict; }}
"
        )
    }

    /// The chains that look up where a packet goes: to an endpoint, to a host port, or nowhere.
    fn lookups(&self) -> String {
        let ip = A::NFT_FAMILY;
        let loopback = A::LOOPBACK;
        let to_dns = match &self.dns {
            Some((address, end)) => format!(
                "{ip} daddr {address} meta l4proto {{ tcp, udp }} th dport 53 dnat to {end}"
            ),
            None => String::new(),
        };
        // Host ports are open at 127.0.0.1 too. The rest of the loopback range is left to local
        // programs such as the machine's resolver, and a pod's reply cannot be routed back to
        // `::1`.
        let others = match A::BITS {
            32 => "127.0.0.2-127.255.255.255",
            _ => loopback,
        };
        format!(
            "  chain refuse {{
    meta l4proto tcp reject with tcp reset
    reject
  }}
  chain to_host_port {{
    meta l4proto {{ tcp, udp, sctp }} dnat {ip} to {ip} daddr . meta l4proto . th dport map @host_ports_at
    {ip} daddr != {others} fib daddr type local meta l4proto {{ tcp, udp, sctp }} dnat {ip} to meta l4proto . th dport map @host_ports
  }}
  chain dispatch {{
    {ip} daddr . meta l4proto . th dport vmap @services
    {to_dns}
    {ip} daddr != {loopback} fib daddr type local meta l4proto . th dport vmap @node_ports
    jump to_host_port
  }}
  chain refusals {{
    {ip} daddr . meta l4proto . th dport vmap @refused
    {ip} daddr != {loopback} fib daddr type local meta l4proto . th dport vmap @refused_node_ports
  }}
"
        )
    }

    /// The hooks that translate addresses: destinations on the way in, sources on the way out.
    /// Packets with forged loopback addresses are dropped first.
    ///
    /// If another node shares this machine, its pods get Services from that node's table, which
    /// lacks this node's host ports. A second hook serves these host ports. It runs later, so that
    /// the pod's own node takes precedence.
    fn translation(&self) -> String {
        let bridge = &self.bridge;
        let pod_cidr = self.pod_cidr;
        let cluster_cidr = self.cluster_cidr;
        let ip = A::NFT_FAMILY;
        let loopback = A::LOOPBACK;
        // Links that CNI plugins create can have any name, and their host ports need the same
        // protection as ours.
        let from_pods = match self.n_pods {
            0 => "iifname != \"lo\"".to_owned(),
            _ => format!("iifname \"{bridge}\""),
        };
        // If another program implements Services, it may use the same bits of the packet mark. Then
        // only touch connections to the Service CIDR.
        let own = if self.features.services {
            String::new()
        } else {
            format!("ct original {ip} daddr {} ", self.service_cidr)
        };
        // Without LAN access, packets from other machines skip the translation, so that NodePorts,
        // load balancers and host ports appear closed to them.
        let from_lan = match (self.lan_access, self.n_pods) {
            (true, _) => String::new(),
            (false, 0) => format!("iifname != \"lo\" {ip} saddr != {cluster_cidr} return\n    "),
            (false, _) => "iifname != \"lo\" iifname != \"ktk*\" return\n    ".to_owned(),
        };
        let to_outside = if self.features.pod_network {
            format!(
                "{ip} saddr {pod_cidr} {ip} daddr != {cluster_cidr} oifname != \"ktk*\" masquerade"
            )
        } else {
            String::new()
        };
        format!(
            "  chain martians {{
    type filter hook prerouting priority raw; policy accept;
    {from_pods} {ip} saddr {loopback} drop
    iifname != \"lo\" {ip} saddr != {loopback} {ip} daddr {loopback} drop
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    iifname \"ktk*\" iifname != \"{bridge}\" return
    {from_lan}jump dispatch
  }}
  chain from_other_bridges {{
    type nat hook prerouting priority dstnat + 1; policy accept;
    iifname \"ktk*\" iifname != \"{bridge}\" fib daddr type local jump to_host_port
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
    jump dispatch
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    {own}meta mark & {MASQUERADED} == {MASQUERADED} meta mark set 0 masquerade
    {own}meta mark & {PICKED} != 0 meta mark set 0
    {own}meta mark & {MARK} != 0 meta mark set meta mark & {MARK_INVERSE} masquerade
    {ip} saddr {loopback} oifname \"{bridge}\" masquerade
    {ip} saddr . {ip} daddr @hairpin masquerade
    {to_outside}
  }}
"
        )
    }

    /// The hooks that reject connections to Services without endpoints.
    fn refusals(&self) -> String {
        let bridge = &self.bridge;
        format!(
            "  chain filter_forward {{
    type filter hook forward priority filter; policy accept;
    iifname \"ktk*\" iifname != \"{bridge}\" return
    ct state new jump refusals
  }}
  chain filter_input {{
    type filter hook input priority filter; policy accept;
    ct state new jump refusals
  }}
  chain filter_output {{
    type filter hook output priority filter; policy accept;
    ct state new jump refusals
  }}
"
        )
    }

    /// The hooks that apply network policies: to what pods send, to what they receive from others
    /// and from the node's proxy, and to what they send to the node.
    fn isolation(&self) -> String {
        let ip = A::NFT_FAMILY;
        let proxy = proxy_class();
        // IPv6 neighbour discovery passes this hook. Without it, even allowed traffic would fail.
        let neighbours = match A::BITS {
            32 => "",
            _ => "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept",
        };
        let from_dns = match &self.dns {
            Some((_, end)) => format!(
                "{ip} daddr {} meta l4proto {{ tcp, udp }} th dport {} accept",
                end.ip, end.port
            ),
            None => String::new(),
        };
        format!(
            "  chain egress {{
    type filter hook forward priority filter + 1; policy accept;
    ct state established,related accept
    {ip} saddr . {ip} daddr @hairpin accept
    {ip} saddr vmap @isolated_out
  }}
  chain ingress {{
    type filter hook forward priority filter + 2; policy accept;
    ct state established,related accept
    {ip} saddr . {ip} daddr @hairpin accept
    {ip} daddr vmap @isolated_in
  }}
  chain ingress_from_proxy {{
    type filter hook output priority filter + 1; policy accept;
    ct state established,related accept
    meta priority {proxy} {ip} daddr vmap @isolated_in
  }}
  chain egress_to_node {{
    type filter hook input priority filter + 1; policy accept;
    ct state established,related accept
    {neighbours}
    {from_dns}
    {ip} saddr vmap @isolated_out
  }}
"
        )
    }
}
