//! Chooses pod and Service networks that take no addresses away from this machine.
//!
//! The kernel prefers the most specific route. An existing network that lies within the chosen
//! network is therefore a conflict, for example a LAN or the network of another cluster. A wider
//! network, such as the route of a VPN, is no conflict. It only loses the part that the chosen
//! network covers.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, bail};
use ipnet::Ipv4Net;
use kontiki_apimachinery::cluster_network::ClusterNetwork;

/// The second octets of the candidate networks. The first candidates are the usual defaults.
const POD_OCTETS: RangeInclusive<u8> = 244..=254;
const SERVICE_OCTETS: RangeInclusive<u8> = 96..=106;
/// Routes with a shorter prefix are ignored. They are parts of a default route, such as OpenVPN's
/// 0.0.0.0/1 and 128.0.0.0/1, and not real networks.
const MIN_PREFIX_BITS: u8 = 8;

/// The IPv4 networks and addresses that this machine uses.
#[derive(Debug, Default)]
pub struct UsedNetworks {
    /// The destinations of the main routing table.
    routes: Vec<Ipv4Net>,
    /// The machine's own addresses, and those of its gateways.
    addresses: Vec<Ipv4Addr>,
}

impl UsedNetworks {
    pub fn read() -> Self {
        let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
        let mut used = Self::parse(&routes);
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        used.addresses.extend(interfaces.filter_map(|it| Some(it.address?.as_sockaddr_in()?.ip())));
        used
    }

    /// Marks the networks of another cluster as used, even if that cluster currently has no routes.
    pub fn add(&mut self, cidrs: &str) {
        self.routes.extend(ipv4(cidrs));
    }

    /// Parses `/proc/net/route`, whose addresses are hexadecimal and in native byte order.
    fn parse(routes: &str) -> Self {
        let route = |line: &str| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let address = |idx: usize| {
                let number = u32::from_str_radix(fields.get(idx)?, 16).ok()?;
                Some(Ipv4Addr::from(number.to_ne_bytes()))
            };
            let destination = Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?;
            Some((destination, address(2)?))
        };
        let (mut routes, addresses): (Vec<_>, _) = routes.lines().filter_map(route).unzip();
        routes.retain(|route| route.prefix_len() >= MIN_PREFIX_BITS);
        Self { routes, addresses }
    }

    /// Returns the pod network and the Service network. A network that the user has given is
    /// checked, and a missing one is chosen.
    pub fn choose(&self, pods: Option<&str>, services: Option<&str>) -> Result<(String, String)> {
        let pods = match pods {
            Some(given) => self.check("--cluster-cidr", given)?,
            None => self.find("--cluster-cidr", POD_OCTETS, services.and_then(ipv4))?,
        };
        let services = match services {
            Some(given) => self.check("--service-cidr", given)?,
            None => self.find("--service-cidr", SERVICE_OCTETS, ipv4(&pods))?,
        };
        Ok((pods, services))
    }

    /// Returns the narrowest existing route that the IPv4 network in `cidrs` would partly hide.
    pub fn shadowed_route(&self, cidrs: &str) -> Option<Ipv4Net> {
        self.surrounding(ipv4(cidrs)?)
    }

    fn check(&self, flag: &str, cidrs: &str) -> Result<String> {
        cidrs.parse::<ClusterNetwork>().with_context(|| format!("invalid {flag}"))?;
        if let Some(conflict) = ipv4(cidrs).and_then(|network| self.conflict(network)) {
            bail!(
                "{flag} {cidrs} contains {conflict}, which this machine uses. Choose another \
                 network."
            );
        }
        Ok(cidrs.to_owned())
    }

    /// Returns the first free /16 that does not overlap `other`. It prefers a network that no wider
    /// route covers.
    fn find(
        &self,
        flag: &str,
        octets: RangeInclusive<u8>,
        other: Option<Ipv4Net>,
    ) -> Result<String> {
        let first = candidate(*octets.start());
        let last = candidate(*octets.end());
        let is_apart = |it: &Ipv4Net| other.is_none_or(|other| !overlap(*it, other));
        let candidates = octets.map(candidate).filter(is_apart);
        let free = candidates.filter(|it| self.conflict(*it).is_none());
        let best = free.min_by_key(|it| self.surrounding(*it).map(|route| route.prefix_len()));
        best.map(|it| it.to_string()).with_context(|| {
            format!(
                "all networks from {first} to {last} are in use on this machine. Stop another \
                 cluster, or choose a network with {flag}."
            )
        })
    }

    /// A route or an address within `network`.
    fn conflict(&self, network: Ipv4Net) -> Option<String> {
        let route = self.routes.iter().find(|route| network.contains(*route));
        let address = self.addresses.iter().find(|ip| network.contains(*ip));
        let route = route.map(|route| format!("the network {route}"));
        route.or(address.map(|ip| format!("the address {ip}")))
    }

    fn surrounding(&self, network: Ipv4Net) -> Option<Ipv4Net> {
        let routes = self.routes.iter().filter(|route| route.contains(&network));
        routes.max_by_key(|route| route.prefix_len()).copied()
    }
}

fn candidate(octet: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(10, octet, 0, 0), 16)
}

/// Returns the candidate networks that overlap the IPv4 network in `cidrs`.
pub(crate) fn overlapping_candidates(cidrs: &str) -> impl Iterator<Item = Ipv4Net> {
    let network = ipv4(cidrs);
    let candidates = POD_OCTETS.chain(SERVICE_OCTETS).map(candidate);
    candidates.filter(move |it| network.is_some_and(|network| overlap(*it, network)))
}

fn overlap(a: Ipv4Net, b: Ipv4Net) -> bool {
    a.contains(&b) || b.contains(&a)
}

/// The IPv4 network of a setting, which may be followed by an IPv6 network.
pub(crate) fn ipv4(cidrs: &str) -> Option<Ipv4Net> {
    cidrs.split(',').next()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routed(routes: &[&str]) -> UsedNetworks {
        let hex = |ip: Ipv4Addr| format!("{:08X}", u32::from_ne_bytes(ip.octets()));
        let mut table =
            "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n".to_owned();
        for route in routes {
            let (network, gateway) = route.split_once(" via ").unwrap_or((route, "0.0.0.0"));
            let network: Ipv4Net = network.parse().unwrap();
            let [to, via, mask] =
                [network.addr(), gateway.parse().unwrap(), network.netmask()].map(hex);
            table += &format!("eth0\t{to}\t{via}\t3\t0\t0\t0\t{mask}\t0\t0\t0\n");
        }
        UsedNetworks::parse(&table)
    }

    #[test]
    fn narrow_routes_are_avoided_and_wide_ones_only_if_possible() {
        for (routes, pods, services) in [
            (&["0.0.0.0/0 via 192.0.2.1"][..], 244, 96),
            (&["0.0.0.0/1", "128.0.0.0/1"], 244, 96),
            (&["10.0.0.0/8"], 244, 96),
            (&["10.244.1.0/24", "10.96.0.0/16"], 245, 97),
            (&["10.0.0.0/8", "10.244.0.0/15"], 246, 96),
            (&["10.0.0.0/8", "0.0.0.0/0 via 10.244.0.1"], 245, 96),
        ] {
            let expected = (format!("10.{pods}.0.0/16"), format!("10.{services}.0.0/16"));
            let chosen = routed(routes).choose(None, None).unwrap();
            assert_eq!(chosen, expected, "{routes:?}");
        }
        let shadowed = |route| routed(&[route]).shadowed_route("10.244.0.0/16");
        assert_eq!(shadowed("0.0.0.0/1"), None);
        assert_eq!(shadowed("10.0.0.0/8"), "10.0.0.0/8".parse().ok());
    }

    #[test]
    fn given_networks_are_checked_and_left_alone_by_the_choice() {
        let used = routed(&["192.168.1.0/24"]);
        let (_, services) = used.choose(Some("10.96.0.0/15"), None).unwrap();
        assert_eq!(services, "10.98.0.0/16");
        for (pods, expected) in [
            ("192.168.0.0/16", "contains the network 192.168.1.0/24"),
            ("10.0.0.0/8", "choose a network with --service-cidr"),
            ("10.1.0.0", "invalid --cluster-cidr"),
        ] {
            let error = used.choose(Some(pods), None).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
