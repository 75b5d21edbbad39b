//! Resolves network aliases, the names by which Services on a common network know each other, as in
//! Docker Compose.
//!
//! Docker resolves a name within the networks that the asking container is attached to, so the
//! server has to know who asks. The pods of the Service `web` therefore have
//! `web.NAMESPACE.ALIAS_SUBDOMAIN` in their search list, and the queried name identifies the
//! client's Service. Aliases may contain dots and underscores.
//!
//! The resolvers of HAProxy and nginx ignore the search list. For names without a dot, the server
//! therefore finds the client's pod and Service from the client's address.

use std::net::IpAddr;

use super::{Answer, Lookup, Zone, dashed};
use crate::dns::message::{self, kind};
use crate::service::{Catalog, Service};

impl Zone {
    /// Looks up a lowercase name with a single label for the pod at `client`. Longer names are
    /// ignored, so that an alias cannot redirect a name that the client meant as absolute.
    pub fn resolve_short_alias(&self, name: &[u8], wanted: u16, client: IpAddr) -> Option<Answer> {
        let mut labels = message::labels(name);
        let label = labels.next()?;
        if labels.next().is_some() {
            return None;
        }
        let catalog = self.catalog.read();
        let pod = catalog.pods.by_address.get(&client)?;
        let peers =
            peers(&catalog, str::from_utf8(label).ok()?, pod.service.as_ref()?, &pod.namespace);
        let ips = peers.iter().flat_map(|peer| peer.hosts()).map(|host| host.ip);
        let lookup = Lookup { zone: self, catalog: &catalog, wanted };
        match lookup.addresses(ips) {
            Answer::NoName if peers.is_empty() => None,
            // Avoid `NoData`, which would add the cluster's SOA record. This name is outside of
            // that zone.
            Answer::NoData => Some(Answer::Records(Vec::new())),
            answer => Some(answer),
        }
    }
}

impl Lookup<'_> {
    /// Looks up a name for the pods of the Service `client`.
    pub(super) fn resolve_alias(&self, labels: &[&str], client: &str, namespace: &str) -> Answer {
        let Some((last, inner)) = labels.split_last() else {
            return Answer::NoData;
        };
        let peers = peers(self.catalog, &labels.join("."), client, namespace);
        if peers.is_empty() {
            // Fall back to an ordinary Service of the namespace. Services with networks are
            // excluded, so that another project's `db` never replaces a missing one.
            let plain = self.catalog.get(namespace, last).filter(|it| it.networks.is_none());
            return plain.map_or(Answer::NoName, |service| self.service(service, inner));
        }
        let ips = || peers.iter().flat_map(|peer| peer.hosts()).map(|host| host.ip);
        match (self.addresses(ips()), ips().next()) {
            // After an empty answer, glibc would go on to ask external resolvers for `db`, which
            // may be slow or know another host of that name. A CNAME to a name without an IPv6
            // address ends glibc's search.
            (Answer::NoData, Some(ip)) if self.wanted == kind::AAAA => {
                Answer::Alias(self.zone.below(&format!("{}.{namespace}.pod", dashed(ip))))
            }
            (answer, _) => answer,
        }
    }
}

/// The Services that have a name on one of the client's networks. The name may have the network's
/// name as a suffix.
fn peers<'a>(catalog: &'a Catalog, name: &str, client: &str, namespace: &str) -> Vec<&'a Service> {
    let client = catalog.get(namespace, client);
    let Some(own) = client.and_then(|client| client.networks.as_ref()) else {
        return Vec::new();
    };
    let name = own.links.get(name).map_or(name, String::as_str);
    let has_name = |service: &&Service| {
        service.networks.iter().flat_map(|it| &it.names).any(|(network, names)| {
            let short =
                name.strip_suffix(network.as_str()).and_then(|short| short.strip_suffix('.'));
            own.names.contains_key(network)
                && (names.contains(name) || short.is_some_and(|short| names.contains(short)))
        })
    };
    catalog.in_namespace(namespace).map(|service| &**service).filter(has_name).collect()
}
