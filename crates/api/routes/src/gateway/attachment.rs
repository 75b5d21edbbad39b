//! Decides to which listeners a route attaches.

use super::listener::HOSTNAME_RESERVED;
use super::types::{ParentRef, Route};
use super::{ConditionReason, Gateways, ListenerState, ObjectResolver, Parent, RouteKind};
use crate::Host;

/// The result for one of a route's references to a parent.
pub(super) struct Attachment<'a> {
    pub(super) parent_ref: &'a ParentRef,
    pub(super) parent: &'a Parent,
    /// The listeners that the route attaches to, or the reason why there are none. They need not be
    /// active.
    pub(super) listeners: Result<Vec<&'a ListenerState>, ConditionReason>,
}

impl Attachment<'_> {
    pub(super) fn is_served(&self) -> bool {
        self.listeners.iter().flatten().any(|listener| listener.active.is_some())
    }
}

/// What attachment depends on in a route.
pub(super) struct Applicant<'a> {
    pub(super) kind: RouteKind,
    pub(super) route: &'a Route,
    pub(super) namespace: &'a str,
    /// The route's hostnames. A route without any has `Host::Any`.
    pub(super) hosts: Vec<Host>,
    /// The entries of `hosts` that are not reserved for other namespaces.
    pub(super) allowed_hosts: Vec<Host>,
    pub(super) resolver: &'a dyn ObjectResolver,
}

impl<'a> Applicant<'a> {
    pub(super) fn new(kind: RouteKind, route: &'a Route, resolver: &'a dyn ObjectResolver) -> Self {
        let namespace = route.metadata.namespace.as_deref().unwrap_or_default();
        let mut hosts: Vec<Host> =
            route.spec.hostnames.iter().map(|name| Host::from_gateway(name)).collect();
        if hosts.is_empty() {
            hosts.push(Host::Any);
        }
        let reserved = resolver.reserved_hosts();
        let allowed_hosts =
            hosts.iter().filter(|host| reserved.allows(host, namespace)).cloned().collect();
        Self { kind, route, namespace, hosts, allowed_hosts, resolver }
    }

    /// One attachment for each reference to a parent of the built-in controller.
    pub(super) fn attach(&self, gateways: &'a Gateways) -> Vec<Attachment<'a>> {
        let attach = |parent_ref: &'a ParentRef| {
            let parent = gateways.get(&parent_ref.key(self.namespace)?)?;
            Some(Attachment { parent_ref, parent, listeners: self.listeners(parent_ref, parent) })
        };
        self.route.spec.parent_refs.iter().filter_map(attach).collect()
    }

    fn listeners(
        &self,
        parent_ref: &ParentRef,
        parent: &'a Parent,
    ) -> Result<Vec<&'a ListenerState>, ConditionReason> {
        let mut listeners: Vec<&ListenerState> = parent.listeners.iter().collect();
        let message = "the parent has no listener with this name and port";
        narrow(&mut listeners, ("NoMatchingParent", message), |listener| {
            parent_ref.section_name.as_ref().is_none_or(|name| *name == listener.spec.name)
                && parent_ref.port.is_none_or(|port| port == listener.spec.port)
        })?;
        let message = "no listener allows routes of this kind and namespace";
        narrow(&mut listeners, ("NotAllowedByListeners", message), |listener| {
            let allowed = &listener.spec.allowed_routes.namespaces;
            listener.kinds.contains(&self.kind)
                && allowed.allow(self.namespace, &parent.key.name.namespace, "Same", self.resolver)
        })?;
        let message = "no listener matches a hostname of this route";
        narrow(&mut listeners, ("NoMatchingListenerHostname", message), |listener| {
            let own = listener.host();
            self.hosts.iter().any(|host| host.intersects(&own))
        })?;
        let reserved = self.resolver.reserved_hosts();
        let message = "the hostnames of this route are reserved for other namespaces";
        narrow(&mut listeners, (HOSTNAME_RESERVED, message), |listener| {
            let own = listener.host();
            let is_allowed = reserved.allows(&own, self.namespace);
            // The narrower of the two hostnames is the one that the route would serve.
            self.allowed_hosts.iter().any(|host| {
                host.intersects(&own) && (is_allowed || !host.covers(&listener.spec.hostname))
            })
        })?;
        Ok(listeners)
    }
}

/// Keeps the listeners that satisfy a condition, and fails if there are none.
fn narrow(
    listeners: &mut Vec<&ListenerState>,
    (reason, message): (&'static str, &str),
    condition: impl Fn(&ListenerState) -> bool,
) -> Result<(), ConditionReason> {
    listeners.retain(|listener| condition(listener));
    if listeners.is_empty() { Err(ConditionReason::new(reason, message)) } else { Ok(()) }
}

/// The parents at which a route attaches to an active listener.
pub fn serving_parents<'a>(
    kind: RouteKind,
    route: &'a Route,
    gateways: &'a Gateways,
    resolver: &'a dyn ObjectResolver,
) -> Vec<&'a Parent> {
    let attachments = Applicant::new(kind, route, resolver).attach(gateways);
    attachments.iter().filter(|it| it.is_served()).map(|it| it.parent).collect()
}
