//! Decides which namespaces may get a certificate for a host.
//!
//! Whoever has a certificate's key can impersonate its hosts anywhere. Namespaces may share a host,
//! but only the first to serve it gets a certificate, unless a reservation lists the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_routes::{Host, HostMap, ReservedHosts};
use kontiki_state::Revision;

/// The revision at which a namespace created its first object for a host, and that namespace.
type Claim = (Revision, Arc<str>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the host is reserved for other namespaces. See the setting reserved-hosts.")]
    Reserved,
    #[error(
        "an object of another namespace served the host first. To allow this namespace too, an \
         administrator can add it to the host's entry in the setting reserved-hosts."
    )]
    Taken,
}

pub struct HostOwners<'a> {
    reservations: &'a BTreeMap<String, Vec<String>>,
    reserved: ReservedHosts,
    claims: HostMap<Claim>,
    hosts: BTreeSet<(Claim, Host)>,
}

impl<'a> HostOwners<'a> {
    pub fn new(reservations: &'a BTreeMap<String, Vec<String>>) -> Self {
        let reserved = ReservedHosts::new(reservations);
        Self { reservations, reserved, claims: HostMap::default(), hosts: BTreeSet::new() }
    }

    /// Records that an object serves a host. A rule that matches all hosts claims no host.
    pub fn claim(&mut self, host: &Host, namespace: &Arc<str>, created: Revision) {
        if *host != Host::Any {
            let claim = (created, Arc::clone(namespace));
            let oldest = self.claims.entry(host, || claim.clone());
            *oldest = claim.clone().min(oldest.clone());
            self.hosts.insert((claim, host.clone()));
        }
    }

    /// Checks a name of a certificate, which may begin with `*.`.
    pub fn check(&self, name: &str, namespace: &str) -> Result<(), Refusal> {
        let is_listed = |namespaces: &[String]| namespaces.iter().any(|it| it == namespace);
        let host = Host::from_ingress(name);
        let is_wildcard = name.starts_with("*.");
        // A wildcard certificate is also valid for the more specific hosts of others.
        if is_wildcard
            && self.reservations.iter().any(|(it, listed)| host.covers(it) && !is_listed(listed))
        {
            return Err(Refusal::Reserved);
        }
        if self.reserved.is_reserved(name) {
            return self.reserved.allows(&host, namespace).then_some(()).ok_or(Refusal::Reserved);
        }
        let is_taken = if is_wildcard {
            let is_own = |(claim, it): &(Claim, Host)| &*claim.1 == namespace && it.covers(name);
            let mut older = self.hosts.iter().take_while(|entry| !is_own(entry));
            older.any(|(claim, it)| &*claim.1 != namespace && it.intersects(&host))
        } else {
            self.claims.find(name).min().is_some_and(|oldest| &*oldest.1 != namespace)
        };
        if is_taken { Err(Refusal::Taken) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_namespace_owns_a_host_unless_it_is_reserved() {
        let reservations = BTreeMap::from([
            ("shared.test".to_owned(), vec!["a".to_owned(), "b".to_owned()]),
            ("*.corp.test".to_owned(), vec!["b".to_owned()]),
            ("pay.corp.test".to_owned(), vec!["a".to_owned()]),
        ]);
        let mut owners = HostOwners::new(&reservations);
        let hosts = ["", "shared.test", "x.one.test", "*.two.test", "x.corp.test"];
        for (namespace, created) in [("b", 2), ("a", 1)] {
            for host in hosts {
                owners.claim(&Host::from_ingress(host), &namespace.into(), created);
            }
        }
        for host in ["own.test", "*.one.test", "x.two.test"] {
            owners.claim(&Host::from_ingress(host), &"b".into(), 2);
        }
        for (name, namespace, expected) in [
            ("own.test", "b", Ok(())),
            ("x.one.test", "a", Ok(())),
            ("x.one.test", "b", Err(Refusal::Taken)),
            ("*.one.test", "b", Err(Refusal::Taken)),
            ("x.two.test", "b", Err(Refusal::Taken)),
            ("*.two.test", "a", Ok(())),
            ("shared.test", "b", Ok(())),
            ("shared.test", "c", Err(Refusal::Reserved)),
            ("x.corp.test", "a", Err(Refusal::Reserved)),
            ("x.corp.test", "b", Ok(())),
            ("pay.corp.test", "b", Err(Refusal::Reserved)),
            ("*.corp.test", "b", Err(Refusal::Reserved)),
        ] {
            assert_eq!(owners.check(name, namespace), expected, "{name} in {namespace}");
        }
    }
}
