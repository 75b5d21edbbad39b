//! The settings for a hosting provider's network: `floating-ips` and `proxy-protocol-sources`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

use super::address_pool::is_special;
use crate::error::{Error, invalid};
use crate::parsers::{items, lines};

/// The Node condition that reports on the `floating-ip-hook`, which is the program that asks the
/// provider to route a floating IP to this node. The condition is `False` while the hook keeps
/// failing, and `Unknown` if the hook failed some time ago and has not succeeded since.
pub const FLOATING_IP_CONDITION: &str = "kontiki.io/FloatingIPHookReady";

const MAX_FLOATING_IPS: usize = 64;
const MAX_BALANCER_NETWORKS: usize = 256;

pub(super) fn floating_ips(text: &str) -> Result<BTreeSet<IpAddr>, Error> {
    let address = |item: &str| {
        let parsed = item.parse().ok().filter(|address| !is_special(*address));
        parsed.ok_or_else(|| invalid(item, "a single address, neither loopback nor link-local"))
    };
    let addresses =
        lines(text)?.flat_map(items).map(address).collect::<Result<BTreeSet<_>, _>>()?;
    if addresses.len() > MAX_FLOATING_IPS {
        return Err(Error::TooMany(MAX_FLOATING_IPS));
    }
    Ok(addresses)
}

pub(super) fn balancers(text: &str) -> Result<Vec<IpNet>, Error> {
    let network = |item: &str| {
        let address = |_| item.parse::<IpAddr>().map(|it| IpNet::from(it.to_canonical()));
        match item.parse::<IpNet>().or_else(address) {
            Err(_) => Err(invalid(item, "an address or a CIDR")),
            Ok(network) if network.prefix_len() == 0 => Err(invalid(
                item,
                "only the addresses of load balancers. This range would let any client forge its \
                 source address.",
            )),
            Ok(network) => Ok(network),
        }
    };
    let networks = lines(text)?.flat_map(items).map(network).collect::<Result<Vec<_>, _>>()?;
    if networks.len() > MAX_BALANCER_NETWORKS {
        return Err(Error::TooMany(MAX_BALANCER_NETWORKS));
    }
    Ok(networks)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::ClusterSettings;
    use super::*;

    #[test]
    fn floating_ips_join_the_pool() {
        let data = [("address-pool", "192.0.2.1"), ("floating-ips", "203.0.113.7, 192.0.2.1")];
        let data = BTreeMap::from(data.map(|(key, text)| (key.to_owned(), text.to_owned())));
        let (settings, errors) = ClusterSettings::parse(&data);
        let pool = Vec::from_iter(settings.address_pool.addresses(false).map(|it| it.to_string()));
        assert_eq!((pool.join(" ").as_str(), errors.len()), ("192.0.2.1 203.0.113.7", 0));
    }

    #[test]
    fn invalid_values_are_refused() {
        let many = Vec::from_iter((1..=65).map(|host| format!("192.0.2.{host}"))).join(" ");
        assert_eq!(floating_ips(&many), Err(Error::TooMany(MAX_FLOATING_IPS)));
        for text in ["203.0.113.0/28", "127.0.0.1", "ip"] {
            assert!(floating_ips(text).is_err(), "{text}");
        }
        assert_eq!(balancers("10.0.0.2, fd00::/64").unwrap().len(), 2);
        for text in ["0.0.0.0/0", "::/0", "balancer", &"10.0.0.2 ".repeat(257)] {
            assert!(balancers(text).is_err(), "{text}");
        }
    }
}
