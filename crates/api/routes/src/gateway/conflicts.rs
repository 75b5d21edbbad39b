//! Decides which listeners get their ports and hostnames.
//!
//! The first claim wins. Ingresses come first, then Gateways from the oldest to the newest, each
//! followed by its ListenerSets. If listeners of the same object cannot be told apart, all of them
//! lose, as the Gateway API requires. Equal listeners of different Gateways are merged, unless they
//! are for TCP or UDP.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{ConditionReason, ListenerState, ObjectName, ObjectResolver, Parent};
use crate::{
    ClientValidation, Frontend, HTTP_PORT, HTTPS_PORT, HostMap, Listener, ListenerProtocol,
    PortProtocol, Transport,
};

const PROTOCOL_CONFLICT: &str = "ProtocolConflict";
const HOSTNAME_CONFLICT: &str = "HostnameConflict";
const PORT_UNAVAILABLE: &str = "PortUnavailable";

/// The active listeners so far, by address, port and transport.
#[derive(Default)]
pub(super) struct Claims(BTreeMap<(Option<IpAddr>, u16, Transport), PortClaim>);

struct PortClaim {
    protocol: PortProtocol,
    hosts: HostMap<HostClaim>,
}

struct HostClaim {
    hostname: String,
    protocol: ListenerProtocol,
    client_validation: Option<ClientValidation>,
    /// The Gateways that have this listener, the oldest first.
    gateways: Vec<ObjectName>,
}

/// The reason why a listener does not get its port or hostname.
enum Refusal {
    Unavailable(String),
    Conflict(ConditionReason),
}

fn conflict(reason: &'static str, message: impl Into<String>) -> Result<(), Refusal> {
    Err(Refusal::Conflict(ConditionReason::new(reason, message)))
}

impl Claims {
    /// Activates the listeners of an object, or records why they lose.
    pub(super) fn resolve_conflicts(&mut self, parent: &mut Parent, resolver: &dyn ObjectResolver) {
        let addresses = parent.is_served().then(|| parent.dedicated_addresses().to_vec());
        let requested = |state: &ListenerState| {
            let frontend = Frontend {
                addresses: addresses.clone()?,
                port: state.spec.port,
                protocol: accepted_protocol(state)?,
            };
            Some(Listener::new(frontend, state.host()))
        };
        for state in &mut parent.listeners {
            let Some(listener) = requested(state) else {
                continue;
            };
            let checked = listener.addresses().try_for_each(|address| {
                check_others(address, &listener, &parent.key.name.namespace, resolver)?;
                self.check(address, &listener, state, &parent.gateway)
            });
            match checked {
                Ok(()) => {}
                Err(Refusal::Unavailable(message)) => {
                    state.rejection = Some(ConditionReason::new(PORT_UNAVAILABLE, message));
                }
                Err(Refusal::Conflict(reason)) => state.conflict = Some(reason),
            }
        }
        mark_indistinct(&mut parent.listeners);
        for state in &mut parent.listeners {
            state.active = requested(state);
            if let Some(listener) = &state.active {
                self.add(listener, state, &parent.gateway);
            }
        }
    }

    /// Checks a listener against those of older Gateways and ListenerSets.
    fn check(
        &self,
        address: Option<IpAddr>,
        listener: &Listener,
        state: &ListenerState,
        gateway: &ObjectName,
    ) -> Result<(), Refusal> {
        let port = listener.port();
        let protocol = listener.protocol();
        let Some(claim) = self.0.get(&(address, port, protocol.transport())) else {
            return Ok(());
        };
        if claim.protocol != protocol.port_protocol() {
            let message = format!("port {port} has an older listener with another protocol");
            return conflict(PROTOCOL_CONFLICT, message);
        }
        let Some(host) = claim.hosts.get(&listener.host) else {
            return Ok(());
        };
        if host.gateways.last() == Some(gateway) {
            let message = "the Gateway already has a listener with this port and hostname";
            return conflict(HOSTNAME_CONFLICT, message);
        }
        let oldest = &host.gateways[0];
        if matches!(protocol, ListenerProtocol::Tcp | ListenerProtocol::Udp) {
            let message = format!("port {port} is used by Gateway {oldest}. Choose another port.");
            return Err(Refusal::Unavailable(message));
        }
        if (host.protocol, &host.client_validation) != (protocol, &state.client_validation) {
            let message = format!(
                "Gateway {oldest} has this port and hostname with other TLS settings. Choose \
                 another port or hostname."
            );
            return conflict(HOSTNAME_CONFLICT, message);
        }
        Ok(())
    }

    fn add(&mut self, listener: &Listener, state: &ListenerState, gateway: &ObjectName) {
        let protocol = listener.protocol();
        for address in listener.addresses() {
            let port =
                self.0.entry((address, listener.port(), protocol.transport())).or_insert_with(
                    || PortClaim { protocol: protocol.port_protocol(), hosts: HostMap::default() },
                );
            let host = port.hosts.entry(&listener.host, || HostClaim {
                hostname: state.spec.hostname.clone(),
                protocol,
                client_validation: state.client_validation.clone(),
                gateways: Vec::new(),
            });
            host.gateways.push(gateway.clone());
        }
    }

    /// Maps each Gateway whose listeners overlap with those of other Gateways to one of these
    /// Gateways, and to the port of the overlap.
    pub(super) fn overlaps(&self) -> BTreeMap<&ObjectName, (&ObjectName, u16)> {
        let mut overlaps = BTreeMap::new();
        for (&(_, port, _), claim) in &self.0 {
            let mut hosts: Vec<&HostClaim> = claim.hosts.values().collect();
            hosts.sort_by(|one, two| one.hostname.cmp(&two.hostname));
            for host in hosts {
                for gateway in &host.gateways {
                    let mut covering = claim.hosts.find(&host.hostname).flat_map(|it| &it.gateways);
                    if let Some(other) = covering.find(|other| *other != gateway) {
                        overlaps.entry(gateway).or_insert((other, port));
                        overlaps.entry(other).or_insert((gateway, port));
                    }
                }
            }
        }
        overlaps
    }
}

/// Checks a listener against the other users of an address: Ingresses, reserved hosts, Services and
/// the machines.
fn check_others(
    address: Option<IpAddr>,
    listener: &Listener,
    namespace: &str,
    resolver: &dyn ObjectResolver,
) -> Result<(), Refusal> {
    let port = listener.port();
    let protocol = listener.protocol();
    let of_ingresses = match (protocol.transport(), port) {
        (Transport::Tcp, HTTP_PORT) => ListenerProtocol::Http,
        (Transport::Tcp, HTTPS_PORT) => ListenerProtocol::Https,
        (transport, _) => {
            return resolver.port_user(address, transport, port).map_or(Ok(()), |user| {
                let name = transport.as_str();
                let message = format!("{name} port {port} is used by {user}. Choose another port.");
                Err(Refusal::Unavailable(message))
            });
        }
    };
    if address.is_some() || protocol == of_ingresses {
        return Ok(());
    }
    let hosts = resolver.ingress_hosts();
    if protocol.port_protocol() != of_ingresses.port_protocol() && !hosts.is_empty() {
        let message = format!("Ingresses use port {port} with another protocol");
        return conflict(PROTOCOL_CONFLICT, message);
    }
    if protocol.port_protocol() != of_ingresses.port_protocol()
        && let Some(cause) = resolver.reserved_hosts().refuses_takeover(namespace)
    {
        let message = format!("port {port} cannot have this protocol, because {cause}");
        return Err(Refusal::Unavailable(message));
    }
    if hosts.contains(&listener.host.text()) {
        let message = "an Ingress has this port and hostname with other TLS settings. Choose \
                       another port or hostname.";
        return conflict(HOSTNAME_CONFLICT, message);
    }
    Ok(())
}

/// The protocol of a listener, unless it has been refused.
fn accepted_protocol(listener: &ListenerState) -> Option<ListenerProtocol> {
    if listener.refusal().is_some() { None } else { listener.protocol }
}

/// Marks the accepted listeners of one object that cannot be told apart.
fn mark_indistinct(listeners: &mut [ListenerState]) {
    let between = |one: &ListenerState, two: &ListenerState| {
        let first = accepted_protocol(one)?;
        let second = accepted_protocol(two)?;
        if one.spec.name == two.spec.name
            || (one.spec.port, first.transport()) != (two.spec.port, second.transport())
        {
            return None;
        }
        let (reason, difference) = if first.port_protocol() == second.port_protocol() {
            (one.spec.hostname == two.spec.hostname)
                .then_some((HOSTNAME_CONFLICT, "and hostname"))?
        } else {
            (PROTOCOL_CONFLICT, "with another protocol")
        };
        let message = format!("listener {} has the same port {difference}", two.spec.name);
        Some(ConditionReason::new(reason, message))
    };
    let conflicts: Vec<Option<ConditionReason>> =
        listeners.iter().map(|one| listeners.iter().find_map(|two| between(one, two))).collect();
    for (listener, conflict) in listeners.iter_mut().zip(conflicts) {
        listener.conflict = listener.conflict.take().or(conflict);
    }
}
