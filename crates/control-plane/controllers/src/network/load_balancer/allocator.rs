//! Decides which object gets which address of the pool.
//!
//! Addresses are assigned in four rounds. Within a round, the oldest object comes first.
//!
//! 1. Objects that have recently lost an address get it back.
//! 2. Objects keep their current addresses.
//! 3. Objects get an address that they had earlier, or that they ask for by name.
//! 4. The remaining objects get any free address.
//!
//! If the pool has only one address of an IP family, all objects share it. A namespace can have at
//! most seven eighths of the addresses that other namespaces do not use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::json::lenient::text;
use kontiki_base::fair_quota::Limits;
use kontiki_settings::AddressPool;
use serde_json::Value;

use crate::framework::prelude::*;

/// The maximum number of addresses that nodes hold.
const MAX_ADDRESSES: usize = 4096;
/// The maximum number of addresses of a family that are examined. A huge range may contain no
/// usable address at all.
const MAX_EXAMINED: usize = 1 << 17;
/// A namespace may always have this many addresses of a family, so it can use all of a small pool.
const MIN_SHARE: u64 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wish {
    Named(IpAddr),
    Any { is_ipv6: bool },
}

impl Wish {
    fn matches(self, address: IpAddr) -> bool {
        match self {
            Self::Named(named) => named == address,
            Self::Any { is_ipv6 } => address.is_ipv6() == is_ipv6,
        }
    }
}

/// The addresses that one object asks for, and the addresses that it gets.
#[derive(Debug, Default)]
pub(super) struct Request {
    /// The creation time and the uid.
    pub age: (String, String),
    /// The namespace whose share of the pool the addresses count against. `None` for the request of
    /// the Ingresses, and in `kube-system`.
    pub owner: Option<String>,
    /// The wishes that are not fulfilled yet.
    pub wishes: Vec<Wish>,
    /// The addresses that the object has now.
    pub current: Vec<IpAddr>,
    /// The addresses that the object has had in this or earlier pools, the latest first.
    pub former: Vec<IpAddr>,
    /// The addresses in `former` that the object prefers to `current`, the most preferred first.
    pub lost_lately: Vec<IpAddr>,
    /// Requests with the same `namespace` share an address if each of them names that address. A
    /// request with `None` never shares.
    pub namespace: Option<String>,
    pub assigned: BTreeSet<IpAddr>,
    /// Why wishes cannot be fulfilled.
    pub failures: Vec<String>,
}

impl Request {
    pub(super) fn for_object(object: &Value, current: Vec<IpAddr>) -> Self {
        let field = |name: &str| text(&object["metadata"][name]).to_owned();
        let owner = Some(field("namespace")).filter(|namespace| namespace != "kube-system");
        Self { age: (field("creationTimestamp"), field("uid")), owner, current, ..Self::default() }
    }

    /// The UID of the object. It is empty for the request of the Ingresses.
    pub(super) fn uid(&self) -> &str {
        &self.age.1
    }
}

pub(super) struct Allocator<'a> {
    pool: &'a AddressPool,
    /// Whether the pool has exactly one IPv4 address, and exactly one IPv6 address.
    is_single: [bool; 2],
    /// The addresses of nodes and replicas.
    machines: BTreeSet<IpAddr>,
    /// The networks of pods and Services.
    networks: Vec<IpNet>,
    /// The exclusive addresses in use, each with the namespace that may share it.
    used: BTreeMap<IpAddr, Option<String>>,
    /// The number of exclusive IPv4 and IPv6 addresses that each namespace has.
    held: BTreeMap<String, [u64; 2]>,
    /// The free exclusive addresses of each family. They are only computed if a request needs one.
    free: [BTreeSet<IpAddr>; 2],
}

impl<'a> Allocator<'a> {
    fn new(pool: &'a AddressPool, machines: BTreeSet<IpAddr>, networks: Vec<IpNet>) -> Self {
        let is_single = [false, true].map(|is_ipv6| pool.has_one_address(is_ipv6));
        let (used, held, free) = Default::default();
        Self { pool, is_single, machines, networks, used, held, free }
    }

    pub(super) fn for_cluster(
        view: &View<'_>,
        pool: &'a AddressPool,
        nodes: &[Stored<Node>],
    ) -> Self {
        let statuses = nodes.iter().filter_map(|node| node.status.as_ref());
        let of_nodes = statuses.flat_map(|it| it.addresses.iter().flatten()).map(|it| &it.address);
        let of_replicas = view.settings.api_endpoints.iter().map(|(address, _)| address);
        let machines = of_nodes.chain(of_replicas).filter_map(|it| it.parse().ok()).collect();
        let pods = view.settings.cluster_cidr;
        let services = view.settings.service_cidr;
        Self::new(pool, machines, pods.networks().chain(services.networks()).collect())
    }

    pub(super) fn offers(&self, is_ipv6: bool) -> bool {
        self.pool.addresses(is_ipv6).next().is_some()
    }

    /// Whether everything shares the pool's only address of a family.
    pub(super) fn is_single(&self, is_ipv6: bool) -> bool {
        self.is_single[usize::from(is_ipv6)]
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        self.pool.contains(address)
    }

    pub(super) fn is_of_machine(&self, address: IpAddr) -> bool {
        self.machines.contains(&address)
    }

    /// Whether an address can belong to a single object.
    pub(super) fn is_exclusive(&self, address: IpAddr) -> bool {
        self.contains(address) && !self.is_single(address.is_ipv6()) && !self.is_of_machine(address)
    }

    /// Fulfils the wishes as far as possible. `shared` is the request of the Ingresses, which alone
    /// can get the API's `virtual_ip`. `reserved` are the addresses that other controllers use.
    pub(super) fn assign(
        &mut self,
        shared: &mut Request,
        mut requests: Vec<&mut Request>,
        virtual_ip: Option<IpAddr>,
        reserved: &[IpAddr],
    ) {
        requests.sort_by(|a, b| a.age.cmp(&b.age));
        let is_ours = |it: &IpAddr| Some(*it) != virtual_ip && !reserved.contains(it);
        for request in requests.iter_mut().map(|it| &mut **it).chain([&mut *shared]) {
            let lost = Vec::from_iter(request.lost_lately.iter().copied().filter(is_ours));
            self.keep(request, &lost);
        }
        self.keep(shared, &shared.current.clone());
        self.reserve(virtual_ip.as_slice());
        for request in &mut requests {
            self.keep(request, &request.current.clone());
        }
        self.reserve(reserved);
        for request in requests.iter_mut().map(|it| &mut **it).chain([&mut *shared]) {
            self.keep(request, &request.former.clone());
        }
        if requests.iter().any(|request| !request.wishes.is_empty()) {
            self.free = [false, true].map(|is_ipv6| self.find_free(is_ipv6));
        }
        for request in &mut requests {
            self.give_named(request);
        }
        let pool = self.pool;
        let mut candidates = [false, true].map(|it| pool.addresses(it).take(MAX_EXAMINED));
        self.give_any(shared, &mut candidates);
        for request in requests {
            self.give_any(request, &mut candidates);
        }
    }

    fn reserve(&mut self, addresses: &[IpAddr]) {
        for address in addresses {
            if self.is_exclusive(*address) {
                self.used.entry(*address).or_default();
            }
        }
    }

    fn find_free(&self, is_ipv6: bool) -> BTreeSet<IpAddr> {
        let is_free = |address: &IpAddr| {
            self.is_exclusive(*address)
                && !is_edge_of_subnet(*address)
                && !self.used.contains_key(address)
                && !self.networks.iter().any(|network| network.contains(address))
        };
        let examined = self.pool.addresses(is_ipv6).take(MAX_EXAMINED);
        examined.filter(is_free).take(MAX_ADDRESSES).collect()
    }

    /// Returns a message if the namespace `owner` has used up its share of the pool.
    fn refusal(&self, owner: Option<&str>, is_ipv6: bool) -> Option<String> {
        let owner = owner?;
        let family = usize::from(is_ipv6);
        let n_free = self.free[family].len().min(MAX_ADDRESSES.saturating_sub(self.used.len()));
        let n_left = n_free.checked_sub(1)? as u64;
        let share = MIN_SHARE.max(n_left * Limits::default().namespace);
        (self.held.get(owner)?[family] >= share).then(|| {
            format!(
                "the namespace {owner} has used up its share of the setting address-pool. The \
                 share is seven eighths of the addresses that other namespaces do not use. Let \
                 the namespace's Services share an address, or add addresses to the pool in the \
                 ConfigMap kube-system/kontiki-settings."
            )
        })
    }

    /// Fulfils each wish with the first of the `candidates` that is available.
    fn keep(&mut self, request: &mut Request, candidates: &[IpAddr]) {
        let Request { owner, wishes, namespace, assigned, .. } = request;
        wishes.retain(|wish| {
            let sharing = if matches!(wish, Wish::Named(_)) { namespace.as_deref() } else { None };
            let mut matching = candidates.iter().copied().filter(|it| wish.matches(*it));
            let kept = matching.find(|it| self.claim(*it, owner.as_deref(), sharing).is_ok());
            assigned.extend(kept);
            kept.is_none()
        });
    }

    fn give_named(&mut self, request: &mut Request) {
        let Request { owner, wishes, namespace, assigned, failures, .. } = request;
        wishes.retain(|wish| {
            let Wish::Named(address) = *wish else {
                return true;
            };
            if self.is_exclusive(address)
                && !self.used.contains_key(&address)
                && let Some(refusal) = self.refusal(owner.as_deref(), address.is_ipv6())
            {
                failures.push(refusal);
                return false;
            }
            match self.claim(address, owner.as_deref(), namespace.as_deref()) {
                Ok(()) => assigned.extend([address]),
                Err(cause) => failures.push(format!("the requested address {address} {cause}")),
            }
            false
        });
    }

    fn give_any(&mut self, request: &mut Request, free: &mut [impl Iterator<Item = IpAddr>; 2]) {
        let owner = request.owner.as_deref();
        for wish in std::mem::take(&mut request.wishes) {
            let Wish::Any { is_ipv6 } = wish else {
                continue;
            };
            if let Some(refusal) = self.refusal(owner, is_ipv6) {
                request.failures.push(refusal);
                continue;
            }
            let found = if self.is_single(is_ipv6) {
                let only = self.pool.addresses(is_ipv6).next();
                only.filter(|it| self.claim(*it, owner, None).is_ok())
            } else {
                let candidates = &mut free[usize::from(is_ipv6)];
                candidates
                    .find(|it| !is_edge_of_subnet(*it) && self.claim(*it, owner, None).is_ok())
            };
            request.assigned.extend(found);
            if found.is_none() {
                let family = if is_ipv6 { "IPv6" } else { "IPv4" };
                request.failures.push(format!(
                    "the setting address-pool has no free {family} address. Add addresses to the \
                     pool in the ConfigMap kube-system/kontiki-settings. Kontiki uses at most \
                     {MAX_ADDRESSES} addresses."
                ));
            }
        }
    }

    /// Marks an address as used by the namespace `owner`. Other requests of the namespace `sharing`
    /// may claim the same address. The error completes the sentence "the requested address ...".
    fn claim(
        &mut self,
        address: IpAddr,
        owner: Option<&str>,
        sharing: Option<&str>,
    ) -> Result<(), &'static str> {
        if !self.contains(address) {
            return Err("is not in the setting address-pool");
        }
        if self.is_of_machine(address) {
            return Err("belongs to a machine of the cluster");
        }
        if self.networks.iter().any(|network| network.contains(&address)) {
            return Err("is in the network of the pods or the Services");
        }
        if self.is_single(address.is_ipv6()) {
            return Ok(());
        }
        match self.used.get(&address) {
            Some(namespace) if sharing.is_some() && namespace.as_deref() == sharing => Ok(()),
            Some(_) => Err(
                "is taken. Services can only share an address if they are in one namespace and \
                 all request it.",
            ),
            None if self.used.len() >= MAX_ADDRESSES => Err(
                "cannot be used, because the nodes already hold the maximum number of addresses",
            ),
            None => {
                self.used.insert(address, sharing.map(str::to_owned));
                let family = usize::from(address.is_ipv6());
                self.free[family].remove(&address);
                if let Some(owner) = owner {
                    self.held.entry(owner.to_owned()).or_default()[family] += 1;
                }
                Ok(())
            }
        }
    }
}

/// Whether an address is probably the first or last of its subnet, which no node could hold. Such
/// an address is only assigned to an object that asks for it by name.
fn is_edge_of_subnet(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => matches!(address.octets()[3], 0 | 255),
        IpAddr::V6(address) => address.segments()[4..] == [0; 4],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: Wish = Wish::Any { is_ipv6: false };

    fn ip(host: u8) -> IpAddr {
        [192, 0, 2, host].into()
    }

    /// Returns the address or the failure for each wish. `.1` belongs to a node, `.2` is the
    /// virtual IP, `.3` belongs to another controller, and `.4` to `.7` are in the pod network.
    fn outcomes(pool: &str, wishes: &[Wish]) -> Vec<String> {
        let pool: AddressPool = pool.parse().unwrap();
        let networks = ["192.0.2.4/30", "fd00::/56"].map(|it| it.parse().unwrap());
        let mut allocator = Allocator::new(&pool, [ip(1)].into(), networks.into());
        let request = |wish: &Wish| Request { wishes: vec![*wish], ..Request::default() };
        let mut requests: Vec<Request> = wishes.iter().map(request).collect();
        let all = requests.iter_mut().collect();
        allocator.assign(&mut Request::default(), all, Some(ip(2)), &[ip(3)]);
        let outcome = |it: &Request| {
            it.assigned.first().map_or_else(|| it.failures.concat(), IpAddr::to_string)
        };
        requests.iter().map(outcome).collect()
    }

    #[test]
    fn addresses_of_others_are_never_given_out() {
        let found = outcomes("192.0.2.0-192.0.2.9", &[ANY, Wish::Named(ip(8)), ANY]);
        assert_eq!(found[..2], ["192.0.2.9", "192.0.2.8"]);
        assert!(found[2].contains("no free IPv4 address"), "{found:?}");
        for (host, cause) in
            [(1, "machine"), (2, "taken"), (3, "taken"), (4, "pods"), (99, "not in the setting")]
        {
            let found = outcomes("192.0.2.0-192.0.2.9", &[Wish::Named(ip(host))]);
            assert!(found[0].contains(cause), "{found:?}");
        }
    }

    #[test]
    fn only_address_goes_to_all_even_if_it_is_the_virtual_ip() {
        assert_eq!(outcomes("192.0.2.2", &[ANY, Wish::Named(ip(2)), ANY]), ["192.0.2.2"; 3]);
    }

    #[test]
    fn search_of_a_huge_unusable_range_ends() {
        let found = outcomes("fd00::/64", &[Wish::Any { is_ipv6: true }]);
        assert!(found[0].contains("no free IPv6 address"), "{found:?}");
    }

    /// Assigns the addresses `.101` to `.{last}` to requests of namespaces, oldest first.
    fn assign(last: u8, requests: &[(&str, Wish, Option<IpAddr>)]) -> Vec<Request> {
        let pool: AddressPool = format!("192.0.2.101-192.0.2.{last}").parse().unwrap();
        let request = |(namespace, wish, current): &(&str, Wish, Option<IpAddr>)| {
            let object = serde_json::json!({"metadata": {"namespace": namespace}});
            Request {
                wishes: vec![*wish],
                ..Request::for_object(&object, Vec::from_iter(*current))
            }
        };
        let mut requests: Vec<Request> = requests.iter().map(request).collect();
        let mut allocator = Allocator::new(&pool, BTreeSet::new(), Vec::new());
        allocator.assign(&mut Request::default(), requests.iter_mut().collect(), None, &[]);
        requests
    }

    fn n_assigned(requests: &[Request]) -> usize {
        requests.iter().map(|request| request.assigned.len()).sum()
    }

    #[test]
    fn namespace_leaves_addresses_of_the_pool_to_another() {
        for wishes in [vec![ANY; 16], (101..=116).map(|host| Wish::Named(ip(host))).collect()] {
            let of_red = wishes.into_iter().map(|wish| ("red", wish, None));
            let found = assign(116, &Vec::from_iter(of_red.chain([("blue", ANY, None); 2])));
            assert_eq!([n_assigned(&found[..16]), n_assigned(&found[16..])], [14, 2]);
            assert!(found[15].failures[0].contains("red has used up its share"), "{found:?}");
        }
    }

    #[test]
    fn namespace_keeps_its_addresses_and_can_use_all_of_a_small_pool() {
        let existing = (101..=116).map(|host| ("red", ANY, Some(ip(host))));
        assert_eq!(n_assigned(&assign(116, &Vec::from_iter(existing))), 16);
        assert_eq!(n_assigned(&assign(104, &[("red", ANY, None); 4])), 4);
    }
}
