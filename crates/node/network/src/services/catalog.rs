//! All services that a node knows, indexed by name and by address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::{Service, ServiceName, Target};
use crate::Address;

/// A service that changed; `None` once it is gone.
pub type Change<A = Ipv4Addr> = (ServiceName, Option<Service<A>>);

#[derive(Debug)]
pub struct Catalog<A = Ipv4Addr> {
    by_name: BTreeMap<ServiceName, Arc<Service<A>>>,
    by_ip: BTreeSet<(A, ServiceName)>,
}

impl<A> Default for Catalog<A> {
    fn default() -> Self {
        Self { by_name: BTreeMap::new(), by_ip: BTreeSet::new() }
    }
}

impl<A: Address> Catalog<A> {
    pub fn apply(&mut self, changes: impl IntoIterator<Item = Change<A>>) {
        for (name, service) in changes {
            if let Some(old) = self.by_name.remove(&name) {
                for ip in addresses(&old) {
                    self.by_ip.remove(&(ip, name.clone()));
                }
            }
            if let Some(service) = service {
                let indexed = addresses(&service).map(|ip| (ip, name.clone()));
                self.by_ip.extend(indexed);
                self.by_name.insert(name, Arc::new(service));
            }
        }
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Service<A>>> {
        self.by_name.get(&ServiceName { namespace: namespace.to_owned(), name: name.to_owned() })
    }

    pub fn has_namespace(&self, namespace: &str) -> bool {
        self.in_namespace(namespace).next().is_some()
    }

    pub fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<Service<A>>> {
        let first = ServiceName { namespace: namespace.to_owned(), name: String::new() };
        let following = self.by_name.range(first..).map(|(_, service)| service);
        following.take_while(move |service| service.name.namespace == namespace)
    }

    /// The Services that have an address as cluster IP or endpoint, ordered by name.
    pub fn at(&self, ip: A) -> impl Iterator<Item = &Arc<Service<A>>> {
        let first = ServiceName { namespace: String::new(), name: String::new() };
        self.by_ip
            .range((ip, first)..)
            .take_while(move |(found, _)| *found == ip)
            .filter_map(|(_, name)| self.by_name.get(name))
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Service<A>>> {
        self.by_name.values()
    }
}

fn addresses<A: Address>(service: &Service<A>) -> impl Iterator<Item = A> {
    let own = match service.target {
        Target::Virtual(ip) => Some(ip),
        _ => None,
    };
    own.into_iter().chain(service.hosts.iter().map(|host| host.ip))
}
