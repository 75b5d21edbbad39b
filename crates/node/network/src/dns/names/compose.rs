//! The names that the services of Compose projects know each other by.
//!
//! Docker answers a container from the networks that it is attached to. Here, the pods of the
//! Service `web` have `web.NAMESPACE.compose` in their search list, so the queried name identifies
//! the client's Service. Names may contain dots and underscores.

use std::sync::Arc;

use simple_dns::{QTYPE, TYPE};

use super::{Answer, Family, Lookup, merge};
use crate::Address;
use crate::services::Service;

impl Lookup<'_> {
    /// Looks up a name for the pods of the Service `client`.
    pub(super) fn compose_name(&self, labels: &[&str], client: &str, namespace: &str) -> Answer {
        if labels.is_empty() {
            return Answer::NoData;
        }
        let name = labels.join(".");
        let (ipv4, ipv6) = (&self.zone.ipv4, self.zone.ipv6.as_ref());
        let answer = merge(
            self.in_family(ipv4, &name, client, namespace),
            ipv6.and_then(|ipv6| self.in_family(ipv6, &name, client, namespace)),
        );
        if answer != Answer::NoData || self.query.kind != QTYPE::TYPE(TYPE::AAAA) {
            return answer;
        }
        // After an empty answer, glibc would go on to ask external resolvers for `db`, which may be
        // slow or know another host of that name. A CNAME to a name without an IPv6 address ends
        // glibc's search.
        let peers = peers(ipv4, &name, client, namespace);
        peers.iter().find_map(|peer| peer.hosts.first()).map_or(answer, |host| {
            let dashed = host.ip.to_string().replace('.', "-");
            Answer::Alias(self.zone.below(&format!("{dashed}.{namespace}.pod")))
        })
    }

    fn in_family<A: Address>(
        &self,
        family: &Family<A>,
        name: &str,
        client: &str,
        namespace: &str,
    ) -> Option<Answer> {
        let peers = peers(family, name, client, namespace);
        if !peers.is_empty() {
            let hosts = peers.iter().flat_map(|peer| &peer.hosts);
            let ips: Vec<A> = hosts.map(|host| host.ip).collect();
            return (!ips.is_empty()).then(|| self.addresses(ips));
        }
        // The namespace's other Services keep their short names, but another project's `db` never
        // stands in for a missing one.
        let labels: Vec<&str> = name.split('.').collect();
        let (service, inner) = labels.split_last()?;
        let service = family.service(namespace, service)?;
        let is_plain = service.networks.is_none();
        is_plain.then(|| self.service(&service, inner))
    }
}

/// The Services that have a name on one of the client's networks. The name may have the network's
/// name as a suffix.
fn peers<A: Address>(
    family: &Family<A>,
    name: &str,
    client: &str,
    namespace: &str,
) -> Vec<Arc<Service<A>>> {
    let catalog = family.catalog.read();
    let client = catalog.get(namespace, client);
    let Some(own) = client.and_then(|client| client.networks.as_ref()) else {
        return Vec::new();
    };
    let name = own.links.get(name).map_or(name, String::as_str);
    let has_name = |service: &&Arc<Service<A>>| {
        service.networks.iter().flat_map(|it| &it.names).any(|(network, names)| {
            let short =
                name.strip_suffix(network.as_str()).and_then(|short| short.strip_suffix('.'));
            own.names.contains_key(network)
                && (names.contains(name) || short.is_some_and(|short| names.contains(short)))
        })
    };
    catalog.in_namespace(namespace).filter(has_name).cloned().collect()
}
