//! Reserves a cluster's networks and ports while it starts.
//!
//! Two clusters that start at the same time would otherwise choose the same ones. A network only
//! looks used once a node has added its routes, and a port only looks used once a process listens
//! on it.
//!
//! A reservation is the name of an abstract Unix socket. Like routes and ports, such names are
//! shared by all users of a network namespace. The kernel frees them even if the process is killed,
//! so a reservation is never left behind.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use anyhow::{Result, bail};

use crate::networks::{self, UsedNetworks};
use crate::settings::{Settings, usual_ingress_ports};

/// How often to try choosing networks or ports. An attempt fails if another starting cluster has
/// reserved the same ones.
const MAX_ATTEMPTS: usize = 64;

/// The reservations of one starting cluster. They end when this value is dropped.
pub struct Reservations {
    prefix: String,
    /// The socket of each reserved name. It is `None` if the system does not allow such a socket,
    /// and the cluster then starts without that reservation.
    held: BTreeMap<String, Option<UnixDatagram>>,
}

impl Default for Reservations {
    fn default() -> Self {
        Self { prefix: "kontiki/start".to_owned(), held: BTreeMap::new() }
    }
}

impl Reservations {
    /// Like [`UsedNetworks::choose`], but also avoids the networks that other starting clusters
    /// have reserved. `read` returns the networks that the machine uses at the moment.
    pub fn choose_networks(
        &mut self,
        read: impl Fn() -> UsedNetworks,
        pods: Option<&str>,
        services: Option<&str>,
    ) -> Result<(String, String)> {
        let mut taken: Vec<String> = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let mut used = read();
            for network in &taken {
                used.add(network);
            }
            let chosen = used.choose(pods, services)?;
            let names = [&chosen.0, &chosen.1].into_iter().filter_map(|it| networks::ipv4(it));
            let names: Vec<String> = names.map(|it| it.to_string()).collect();
            self.held.retain(|name, _| names.contains(name));
            // Only accept networks that were already reserved before this call of `read`. Otherwise
            // another cluster could have added its routes and released its reservation between our
            // `read` and our reservation.
            if names.iter().all(|name| self.held.contains_key(name)) {
                self.hold_networks(&chosen.0, &chosen.1);
                return Ok(chosen);
            }
            taken.extend(names.into_iter().filter(|name| !self.try_hold(name)));
        }
        bail!("other clusters that are starting keep taking the free networks. Try again.")
    }

    /// Keeps new clusters from choosing networks that overlap these.
    pub fn hold_networks(&mut self, pods: &str, services: &str) {
        for network in [pods, services].into_iter().flat_map(networks::overlapping_candidates) {
            // Continue even if another cluster has this reservation. Our networks are already
            // fixed, for example by a flag or by the cluster's settings, so we cannot choose
            // others.
            self.try_hold(&network.to_string());
        }
    }

    /// Reserves the ports of the settings that `choose` returns. If the ports are random, `choose`
    /// is called again until no other starting cluster has reserved any of them.
    pub fn choose_ports(
        &mut self,
        choose: impl Fn() -> Result<Settings>,
        are_random: bool,
    ) -> Result<Settings> {
        let mut attempts_left = if are_random { MAX_ATTEMPTS } else { 1 };
        loop {
            attempts_left -= 1;
            match choose().and_then(|settings| self.hold_ports(&settings).map(|()| settings)) {
                Err(_) if attempts_left > 0 => {}
                result => return result,
            }
        }
    }

    /// Reserves the ports of a cluster that is not running, and checks that they are free.
    pub fn hold_ports(&mut self, settings: &Settings) -> Result<()> {
        let mut ports = vec![settings.port];
        ports.extend(settings.server_ports.iter().flat_map(|(api, peer)| [*api, *peer]));
        // Do not reserve ports 80 and 443. A cluster may start while another cluster uses them.
        if settings.ingress_ports != usual_ingress_ports() {
            ports.extend([settings.ingress_ports.0, settings.ingress_ports.1]);
        }
        if let Some(port) = ports.iter().find(|port| !self.try_hold(&format!("port-{port}"))) {
            bail!(
                "port {port} is in use by another cluster that is starting. For a new cluster, \
                 choose another port with --port (0 for any)."
            );
        }
        settings.check_free()
    }

    /// Reserves a name. Returns `false` if another starting cluster has reserved it.
    fn try_hold(&mut self, name: &str) -> bool {
        if self.held.contains_key(name) {
            return true;
        }
        let address = SocketAddr::from_abstract_name(format!("{}/{name}", self.prefix));
        let socket = match address.and_then(|it| UnixDatagram::bind_addr(&it)) {
            Ok(socket) => Some(socket),
            Err(error) if error.kind() == ErrorKind::AddrInUse => return false,
            Err(error) => {
                tracing::warn!(name, %error, "failed to reserve a network or port");
                None
            }
        };
        self.held.insert(name.to_owned(), socket);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns reservations that conflict with each other, but not with those of real clusters.
    fn starts<const N: usize>() -> [Reservations; N] {
        let prefix = format!("kontiki/test-{}", kontiki_pki::random_hex(8));
        [(); N].map(|()| Reservations { prefix: prefix.clone(), held: BTreeMap::new() })
    }

    fn choose(start: &mut Reservations, pods: Option<&str>) -> Result<String> {
        let (pods, services) = start.choose_networks(UsedNetworks::default, pods, None)?;
        Ok(format!("{pods} {services}"))
    }

    #[test]
    fn concurrent_starts_get_separate_networks() {
        let [mut first, mut second, mut third, mut fourth] = starts();
        assert_eq!(choose(&mut first, None).unwrap(), "10.244.0.0/16 10.96.0.0/16");
        let given = Some("10.245.0.0/20");
        assert_eq!(choose(&mut second, given).unwrap(), "10.245.0.0/20 10.97.0.0/16");
        assert_eq!(choose(&mut third, None).unwrap(), "10.246.0.0/16 10.98.0.0/16");
        let error = choose(&mut fourth, given).unwrap_err().to_string();
        assert!(error.contains("Choose another network"), "{error}");
    }

    #[test]
    fn network_of_a_start_that_has_just_ended_is_not_chosen() {
        let [mut start] = starts();
        let is_first_read = Cell::new(true);
        let read = || {
            let mut used = UsedNetworks::default();
            if !is_first_read.replace(false) {
                used.add("10.244.0.0/24");
            }
            used
        };
        assert_eq!(start.choose_networks(read, None, None).unwrap().0, "10.245.0.0/16");
    }

    #[test]
    fn reserved_port_is_refused_or_chosen_again() {
        let [mut first, mut second] = starts();
        let networks = || ("10.244.0.0/16".to_owned(), "10.96.0.0/16".to_owned());
        let any = || Settings::choose_ports("c".to_owned(), 1, 0, 0, networks());
        let taken = first.choose_ports(any, true).unwrap();
        let error = second.choose_ports(|| Ok(taken.clone()), false).unwrap_err().to_string();
        assert!(error.contains("another cluster that is starting"), "{error}");
        let is_first = Cell::new(true);
        let taken_first = || if is_first.replace(false) { Ok(taken.clone()) } else { any() };
        assert_ne!(second.choose_ports(taken_first, true).unwrap().port, taken.port);
    }
}
