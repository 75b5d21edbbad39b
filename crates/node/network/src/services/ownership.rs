//! Decides which Service gets a port at an external address: that of a load balancer, or one of
//! `externalIPs`.
//!
//! The control plane avoids conflicts between Services, but it does not know what runs on the
//! machines, and its older versions grant conflicting ports. So a node checks for itself. Cluster
//! IPs, the API, NodePorts and the machine's programs come first, then load balancers, and then
//! `externalIPs`. Among equals, the first Service by name wins.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use super::catalog::Catalog;
use super::{Protocol, Service, ServiceName, Target};
use crate::{Address, Warning};

/// The TCP ports of SSH and of the traffic between replicas. Other nodes may use them even if this
/// one does not.
const RESERVED_PORTS: [u16; 2] = [22, 6444];

/// A port at an address.
pub type Socket<A> = (A, Protocol, u16);

/// What a node knows about the ports of the machines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    /// The addresses of all nodes.
    pub node_ips: BTreeSet<IpAddr>,
    /// The addresses of this machine's interfaces.
    pub own_ips: BTreeSet<IpAddr>,
    /// The ports that this machine's programs and its pods' host ports use. `None` stands for all
    /// addresses, or for the node's address.
    pub ports: BTreeSet<Socket<Option<IpAddr>>>,
}

impl Machine {
    fn uses(&self, ip: IpAddr, protocol: Protocol, port: u16) -> bool {
        let is_bound = |ip| self.ports.contains(&(ip, protocol, port));
        let is_reserved = protocol == Protocol::Tcp && RESERVED_PORTS.contains(&port);
        is_reserved || is_bound(None) || is_bound(Some(ip))
    }
}

#[derive(Debug)]
pub struct Ownership<A> {
    /// Has an entry for each Service with external addresses.
    pub owned: BTreeMap<ServiceName, BTreeSet<Socket<A>>>,
    /// One warning for each Service that does not get all its ports.
    pub warnings: Vec<Warning>,
}

pub fn assign<A: Address>(catalog: &Catalog<A>, machine: &Machine) -> Ownership<A> {
    let mut ownership = Ownership { owned: BTreeMap::new(), warnings: Vec::new() };
    let is_external = |service: &&Service<A>| service.external_addresses().next().is_some();
    let external: Vec<_> = catalog.all().map(|it| &**it).filter(is_external).collect();
    if external.is_empty() {
        return ownership;
    }
    let mut users = Users::new(catalog, machine);
    let mut warned = HashSet::new();
    for is_balancer in [true, false] {
        for service in &external {
            let owned = ownership.owned.entry(service.name.clone()).or_default();
            for socket in claims(service, is_balancer) {
                match users.claim(&service.name, socket, is_balancer) {
                    Ok(()) => drop(owned.insert(socket)),
                    Err(user) if warned.insert(&service.name) => {
                        ownership.warnings.push(warning(service, socket, user));
                    }
                    Err(_) => {}
                }
            }
        }
    }
    ownership
}

/// The sockets that a Service claims. With `is_balancer`, these are the granted ports at the load
/// balancer's addresses. Otherwise they are all ports at the `externalIPs`.
fn claims<A: Address>(service: &Service<A>, is_balancer: bool) -> impl Iterator<Item = Socket<A>> {
    let ips = if is_balancer { &service.ingress_ips } else { &service.external_ips };
    service
        .ports
        .iter()
        .filter(move |port| !is_balancer || service.is_granted(port))
        .flat_map(move |port| ips.iter().map(move |ip| (*ip, port.protocol, port.port)))
}

fn warning<A: Address>(service: &Service<A>, socket: Socket<A>, user: &str) -> Warning {
    let (ip, protocol, port) = socket;
    let protocol = protocol.as_str().to_ascii_uppercase();
    let message = format!(
        "this node does not forward {protocol} port {port} of {ip} to the Service, because {user} \
         uses that port. Choose another port."
    );
    Warning::for_service(&service.name, "PortInUse", message)
}

/// Who uses which port.
struct Users<'a, A> {
    machine: &'a Machine,
    cluster_ips: HashSet<A>,
    api: HashSet<Socket<A>>,
    node_ports: HashMap<(Protocol, u16), &'a ServiceName>,
    claimed: HashMap<Socket<A>, &'a ServiceName>,
}

impl<'a, A: Address> Users<'a, A> {
    fn new(catalog: &'a Catalog<A>, machine: &'a Machine) -> Self {
        let mut cluster_ips = HashSet::new();
        let mut node_ports = HashMap::new();
        for service in catalog.all() {
            if let Target::Virtual(ip) = service.target {
                cluster_ips.insert(ip);
            }
            let ports =
                service.ports.iter().filter_map(|port| Some((port.protocol, port.node_port?)));
            let health_check = service.health_check_port.map(|port| (Protocol::Tcp, port));
            node_ports.extend(ports.chain(health_check).map(|port| (port, &service.name)));
        }
        let api = catalog
            .get("default", "kubernetes")
            .into_iter()
            .flat_map(|service| &service.ports)
            .flat_map(|port| &port.endpoints)
            .map(|end| (end.ip, Protocol::Tcp, end.port));
        Self { machine, cluster_ips, api: api.collect(), node_ports, claimed: HashMap::new() }
    }

    /// Gives a port to a Service. The error describes the port's current user.
    fn claim(
        &mut self,
        name: &'a ServiceName,
        socket: Socket<A>,
        is_balancer: bool,
    ) -> Result<(), &'static str> {
        let (ip, protocol, port) = socket;
        if self.cluster_ips.contains(&ip) {
            return Err("the Service with this cluster IP");
        }
        if self.api.contains(&socket) {
            return Err("the API server");
        }
        // Load balancers such as kube-vip add a Service's address to an interface, and all ports of
        // such an address are meant for Services.
        let is_node = self.machine.node_ips.contains(&ip.into())
            || !is_balancer && self.machine.own_ips.contains(&ip.into());
        let node_port = self.node_ports.get(&(protocol, port));
        if is_node && node_port.is_some_and(|user| *user != name) {
            return Err("the NodePort of another Service");
        }
        if is_node && self.machine.uses(ip.into(), protocol, port) {
            return Err("the machine");
        }
        if *self.claimed.entry(socket).or_insert(name) != name {
            return Err("another Service");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::Endpoint;

    const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    const FLOATING: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 50);
    const SHOP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 8);

    /// The number of ports that a Service gets, or its warning. The node has a program at port
    /// 5432, the API, and a load balancer at port 7002 with NodePort 30080.
    fn outcome(port: u16, edit: impl FnOnce(&mut Service)) -> Result<usize, String> {
        let cluster_ip = |host| Target::Virtual(Ipv4Addr::new(10, 96, 0, host));
        let replica = vec![Endpoint::for_test(NODE, 7443)];
        let api = Service::for_test("default", "kubernetes", cluster_ip(1), 443, replica);
        let mut shop = Service::for_test("blue", "shop", Target::Virtual(SHOP), 7002, Vec::new());
        shop.ingress_ips = vec![NODE];
        shop.ports[0].node_port = Some(30080);
        let mut service = Service::for_test("amber", "web", cluster_ip(9), port, Vec::new());
        edit(&mut service);
        let name = service.name.clone();
        let mut catalog = Catalog::default();
        catalog.apply([api, shop, service].map(|it| (it.name.clone(), Some(it))));
        let machine = Machine {
            node_ips: [NODE.into()].into(),
            own_ips: [NODE.into(), FLOATING.into()].into(),
            ports: [(None, Protocol::Tcp, 5432)].into(),
        };
        let mut ownership = assign(&catalog, &machine);
        let n_owned = ownership.owned[&name].len();
        ownership.warnings.pop().map_or(Ok(n_owned), |warning| {
            assert_eq!((n_owned, warning.name), (0, name.to_string()));
            Err(warning.message)
        })
    }

    #[test]
    fn no_service_gets_a_port_that_is_in_use() {
        for (ip, port, user) in [
            (NODE, 22, "the machine"),
            (NODE, 5432, "the machine"),
            (NODE, 7443, "the API server"),
            (NODE, 30080, "the NodePort of another Service"),
            (SHOP, 7002, "the Service with this cluster IP"),
        ] {
            let balancer = outcome(port, |it| it.ingress_ips = vec![ip]);
            let external = outcome(port, |it| it.external_ips = vec![ip]);
            assert_eq!(balancer, external);
            assert!(balancer.unwrap_err().contains(user), "{port}");
        }
        assert!(outcome(7002, |it| it.external_ips = vec![NODE]).is_err());
        assert!(outcome(5432, |it| it.external_ips = vec![FLOATING]).is_err());
        assert_eq!(outcome(22, |it| it.ingress_ips = vec![FLOATING]), Ok(1));
        assert_eq!(outcome(8000, |it| it.external_ips = vec![NODE]), Ok(1));
    }

    #[test]
    fn load_balancer_gets_only_the_ports_in_its_status() {
        for (granted, n_owned) in [(None, 1), (Some(8000), 1), (Some(8001), 0)] {
            let owned = outcome(8000, |service| {
                service.ingress_ips = vec![NODE];
                service.ingress_ports = granted.map(|port| [(Protocol::Tcp, port)].into());
            });
            assert_eq!(owned, Ok(n_owned));
        }
    }
}
