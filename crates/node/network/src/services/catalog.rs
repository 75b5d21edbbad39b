//! All services that a node knows, by name.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::{Service, ServiceName};
use crate::Address;

/// A service that changed; `None` once it is gone.
pub type Change<A = Ipv4Addr> = (ServiceName, Option<Service<A>>);

#[derive(Debug)]
pub struct Catalog<A = Ipv4Addr> {
    by_name: BTreeMap<ServiceName, Arc<Service<A>>>,
}

impl<A> Default for Catalog<A> {
    fn default() -> Self {
        Self { by_name: BTreeMap::new() }
    }
}

impl<A: Address> Catalog<A> {
    pub fn apply(&mut self, changes: impl IntoIterator<Item = Change<A>>) {
        for (name, service) in changes {
            match service {
                Some(service) => self.by_name.insert(name, Arc::new(service)),
                None => self.by_name.remove(&name),
            };
        }
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Service<A>>> {
        self.by_name.get(&ServiceName { namespace: namespace.to_owned(), name: name.to_owned() })
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Service<A>>> {
        self.by_name.values()
    }
}
