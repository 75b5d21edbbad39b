//! A network that only exists in memory, for hollow nodes and unit tests.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::task::Poll;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::net::TcpStream;

use crate::ipam::Ipam;
use crate::{Change, Cidr, Error, Isolation, NodeNetwork, PodAttachment, PodNetwork, Result};

/// Allocates addresses, but connects nothing.
#[derive(Debug, Default)]
pub struct Hollow(Mutex<Ipam>);

impl Hollow {
    /// Uses a fixed pod CIDR instead of one from the cluster.
    pub fn with(pods: Cidr) -> Self {
        let mut ipam = Ipam::default();
        ipam.set_cidr(pods, None);
        Self(Mutex::new(ipam))
    }
}

impl PodNetwork for Hollow {
    fn configure(&self, network: NodeNetwork) -> BoxFuture<'_, Result<()>> {
        let ipv6 = network.ipv6.map(|ipv6| ipv6.pod_cidr);
        self.0.lock().set_cidr(network.pod_cidr, ipv6);
        std::future::ready(Ok(())).boxed()
    }

    fn carries_traffic(&self) -> bool {
        false
    }

    fn allocate(&self, pod_uid: &str) -> Result<Option<Ipv4Addr>> {
        self.0.lock().allocate(pod_uid).map(Some)
    }

    fn reserve(&self, pod_uid: &str, owner: &str, address: Ipv4Addr) {
        self.0.lock().reserve(pod_uid, owner, address);
    }

    fn vacate(&self, pod_uid: &str) {
        self.0.lock().vacate(pod_uid);
    }

    fn reclaim(&self, pod_uid: &str, owner: &str) -> Poll<()> {
        self.0.lock().reclaim(pod_uid, owner)
    }

    fn ipv6_address(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        self.0.lock().ipv6_address(address)
    }

    fn adopt(&self, pod_uid: &str, address: Ipv4Addr) {
        self.0.lock().adopt(pod_uid, address);
    }

    fn release(&self, pod_uid: &str) {
        self.0.lock().release(pod_uid);
    }

    fn held(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    fn attach<'a>(&'a self, port: &'a PodAttachment) -> BoxFuture<'a, Result<Ipv4Addr>> {
        let address = port.connected.as_ref().map(|it| it.address).or(port.address);
        let address = if self.0.lock().is_configured() { address } else { None };
        std::future::ready(address.ok_or(Error::NotConfigured)).boxed()
    }

    fn dial_within(&self, _pid: u32, port: u16) -> BoxFuture<'_, Result<TcpStream>> {
        let refused = Error::Kernel {
            what: format!("dial tcp4 127.0.0.1:{port}"),
            reason: "a hollow node's pods have no network".to_owned(),
        };
        std::future::ready(Err(refused)).boxed()
    }

    fn apply_services(
        &self,
        _complete: bool,
        _changes: Vec<Change>,
        _second: Vec<Change<Ipv6Addr>>,
    ) -> BoxFuture<'_, Result<()>> {
        std::future::ready(Ok(())).boxed()
    }

    fn apply_policies(&self, _policies: Vec<Isolation>) -> BoxFuture<'_, Result<()>> {
        std::future::ready(Ok(())).boxed()
    }

    fn cleanup(&self) -> BoxFuture<'_, Result<()>> {
        std::future::ready(Ok(())).boxed()
    }
}
