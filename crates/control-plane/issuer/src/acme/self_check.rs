//! The self-check: tests whether a host name leads to this cluster. The issuer publishes a dummy
//! challenge, and tries to fetch it from the host.
//!
//! Tenants choose the hosts and their DNS records, so the check must not let them probe the
//! internal network. It only contacts public addresses and the addresses of the host's own
//! Ingresses and Gateways. It uses a fixed port and path, and reports only success or failure.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use kontiki_routes::challenges::Challenge;
use kontiki_state::Object;
use tokio::time::{sleep, timeout};

use super::challenges::{self, PROBE_INTERVAL};
use crate::{Context, digest};

/// The time limit of a self-check. It is long enough for a challenge to reach the nodes, and for a
/// new Ingress to get its addresses.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of one request. It is short, so that a host that does not answer cannot hold up the
/// other hosts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const ROUND_PAUSE: Duration = Duration::from_secs(1);
const MAX_CONCURRENT_HOSTS: usize = 16;
const MAX_ADDRESSES_PER_HOST: usize = 4;

/// The addresses of a host according to the machine's resolver.
pub async fn resolve(host: String) -> Vec<IpAddr> {
    match tokio::net::lookup_host((host.as_str(), 0)).await {
        Ok(found) => found.map(|address| address.ip()).collect(),
        Err(error) => {
            tracing::debug!(host, %error, "failed to resolve a host for the self-check");
            Vec::new()
        }
    }
}

/// Returns the hosts for which this replica could not fetch the dummy challenge. An ACME server may
/// still be able to reach these hosts.
pub async fn unreached(
    context: &Context,
    hosts: &BTreeSet<String>,
    owners: &[Arc<Object>],
) -> BTreeSet<String> {
    let now = context.cluster.clock.unix_ms().to_string();
    let probes = Vec::from_iter(hosts.iter().filter_map(|host| {
        let token = digest([&now, host].map(String::as_str));
        Challenge::new(host, &format!("{token}.{}", digest([token.as_str()])))
    }));
    let mut unreached = hosts.clone();
    let checking = async {
        challenges::publish(context, &probes).await?;
        let probing = probe_until_reached(context, &probes, owners, &mut unreached);
        // A timeout is not an error. The hosts that remain in `unreached` are the result.
        let _ = timeout(context.network.self_check_timeout, probing).await;
        challenges::withdraw(context, |it| probes.contains(it)).await
    };
    if let Err(error) = checking.await {
        tracing::warn!(%error, "failed to write the challenges of a self-check");
    }
    if !unreached.is_empty() {
        tracing::info!(
            hosts = ?unreached,
            "this replica cannot reach the cluster through these host names"
        );
    }
    unreached
}

async fn probe_until_reached(
    context: &Context,
    probes: &[Challenge],
    owners: &[Arc<Object>],
    unreached: &mut BTreeSet<String>,
) {
    let mut pause = PROBE_INTERVAL;
    while !unreached.is_empty() {
        sleep(std::mem::replace(&mut pause, ROUND_PAUSE)).await;
        let own = challenges::addresses(context, owners);
        let left = probes.iter().filter(|it| unreached.contains(&it.host));
        let round = Vec::from_iter(left.map(|challenge| probe(context, challenge, &own)));
        let mut round = futures::stream::iter(round).buffer_unordered(MAX_CONCURRENT_HOSTS);
        while let Some(reached) = round.next().await {
            if let Some(host) = reached {
                unreached.remove(host);
            }
        }
    }
}

/// Returns the challenge's host if one of its addresses answers.
async fn probe<'a>(
    context: &Context,
    challenge: &'a Challenge,
    own: &BTreeSet<IpAddr>,
) -> Option<&'a str> {
    let mut addresses = (context.network.resolve)(challenge.host.clone()).await;
    addresses.retain(|ip| own.contains(ip) || is_public(*ip));
    addresses.truncate(MAX_ADDRESSES_PER_HOST);
    let request = |ip| timeout(REQUEST_TIMEOUT, challenges::is_answered(context, ip, challenge));
    let answers = join_all(addresses.into_iter().map(request)).await;
    answers.contains(&Ok(true)).then_some(challenge.host.as_str())
}

/// Whether an address is routed on the internet. `IpAddr::is_global` is not stable.
fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => {
            // The four patterns match: 0.0.0.0/8 and the multicast and reserved addresses;
            // carrier-grade NAT; IETF protocol assignments; and the range for benchmarking.
            let is_special = matches!(
                v4.octets(),
                [0 | 224.., ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]
            );
            !(is_special || v4.is_private() || v4.is_loopback() || v4.is_link_local())
        }
        // Teredo and 6to4 addresses contain an IPv4 address, which may be private.
        IpAddr::V6(v6) => match v6.segments() {
            [0x2001, ..0x200, ..] | [0x2002, ..] => false,
            [first, ..] => (0x2000..0x4000).contains(&first),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn internal_addresses_are_not_public() {
        let internal = "0.0.0.0 10.0.0.1 100.64.0.1 127.0.0.1 169.254.0.1 172.16.0.1 192.168.0.1 \
            224.0.0.1 255.255.255.255 :: ::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2001::1 2002:a00:1:: \
            fd00::1 fe80::1 ff02::1";
        for (addresses, expected) in [(internal, false), ("203.0.113.1 2001:db8::1", true)] {
            for address in addresses.split(' ') {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }
}
