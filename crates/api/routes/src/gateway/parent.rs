//! Evaluates all Gateways and ListenerSets, which are the parents of routes. They are evaluated
//! together, because those that share addresses compete for ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::resources::ResourceId;

use super::conflicts::Claims;
use super::references::Referrer;
use super::types::{Gateway, GatewayListener, ListenerSet};
use super::{
    ConditionReason, GATEWAYS, LISTENER_SETS, ListenerState, ObjectName, ObjectResolver,
    precedence, problems,
};
use crate::{DeclaredListener, Problem, Routes, created};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ParentKind {
    Gateway,
    ListenerSet,
}

impl ParentKind {
    /// The `kind` of its objects.
    pub fn name(self) -> &'static str {
        match self {
            Self::Gateway => "Gateway",
            Self::ListenerSet => "ListenerSet",
        }
    }

    pub fn resource(self) -> &'static ResourceId {
        match self {
            Self::Gateway => GATEWAYS,
            Self::ListenerSet => LISTENER_SETS,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ParentKey {
    pub kind: ParentKind,
    pub name: ObjectName,
}

/// Where a Gateway is served. The texts explain why it is served nowhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayAddresses {
    /// At these addresses only, where nothing is served but the Gateways that own them. There is at
    /// least one.
    Own(Vec<IpAddr>),
    /// Together with the Ingresses, at all addresses that no Gateway owns.
    Shared,
    /// It waits for an address of the pool.
    NotAssigned(String),
    /// It asks for an address that it cannot get.
    NotUsable(String),
    /// It asks for a type of address other than `IPAddress`.
    Unsupported(String),
}

/// The result of evaluating a Gateway or a ListenerSet.
#[derive(Debug, Clone, PartialEq)]
pub struct Parent {
    pub key: ParentKey,
    /// The object itself, or the Gateway of a ListenerSet.
    pub gateway: ObjectName,
    /// The addresses of the Gateway. A ListenerSet has the addresses of the Gateway that it
    /// extends.
    pub addresses: GatewayAddresses,
    /// Set if the object is not accepted, whatever its listeners.
    pub rejection: Option<ConditionReason>,
    /// Empty for a ListenerSet that is rejected.
    pub listeners: Vec<ListenerState>,
    /// The Secret with the certificate that the Gateway presents to backends.
    pub client_certificate: Option<Result<ObjectName, ConditionReason>>,
    /// Whether the Gateway admits clients without a valid certificate although it validates them.
    pub has_insecure_fallback: bool,
    created: String,
    /// The problems that no condition reports.
    pub(super) other_problems: Vec<Problem>,
}

/// All Gateways of the built-in controller, and the ListenerSets that name them.
#[derive(Debug, Default)]
pub struct Gateways {
    parents: BTreeMap<ParentKey, Parent>,
    dedicated_addresses: BTreeSet<IpAddr>,
}

impl Gateways {
    /// `gateways` must be those of the built-in controller. Sets of other Gateways are left out.
    pub fn evaluate(
        mut gateways: Vec<Arc<Gateway>>,
        mut sets: Vec<Arc<ListenerSet>>,
        resolver: &dyn ObjectResolver,
    ) -> Self {
        gateways.sort_by_cached_key(|gateway| precedence(&gateway.metadata));
        sets.sort_by_cached_key(|set| precedence(&set.metadata));
        let mut sets_by_gateway = BTreeMap::<ObjectName, Vec<&ListenerSet>>::new();
        for set in &sets {
            if let Some(gateway) = set.gateway() {
                sets_by_gateway.entry(gateway).or_default().push(set);
            }
        }
        let mut all = Self::default();
        let mut claims = Claims::default();
        for gateway in &gateways {
            let mut parent = Parent::of_gateway(gateway, resolver);
            claims.resolve_conflicts(&mut parent, resolver);
            for set in sets_by_gateway.remove(&parent.gateway).unwrap_or_default() {
                let mut attached = Parent::of_set(set, gateway, &parent, resolver);
                claims.resolve_conflicts(&mut attached, resolver);
                all.parents.insert(attached.key.clone(), attached);
            }
            all.dedicated_addresses.extend(parent.dedicated_addresses());
            all.parents.insert(parent.key.clone(), parent);
        }
        for (name, (other, port)) in claims.overlaps() {
            let key = ParentKey { kind: ParentKind::Gateway, name: name.clone() };
            if let Some(parent) = all.parents.get_mut(&key) {
                parent.other_problems.push(problems::shared_listener(other, port));
            }
        }
        all
    }

    pub fn get(&self, key: &ParentKey) -> Option<&Parent> {
        self.parents.get(key)
    }

    /// The Gateways by name, and then the ListenerSets.
    pub fn parents(&self) -> impl Iterator<Item = &Parent> {
        self.parents.values()
    }

    pub fn is_empty(&self) -> bool {
        self.parents.is_empty()
    }

    /// Whether an address belongs to a Gateway, so that nothing shared is served there.
    pub fn is_dedicated_address(&self, address: IpAddr) -> bool {
        self.dedicated_addresses.contains(&address)
    }
}

impl Parent {
    fn of_gateway(gateway: &Gateway, resolver: &dyn ObjectResolver) -> Self {
        let name = ObjectName::of(&gateway.metadata);
        let key = ParentKey { kind: ParentKind::Gateway, name: name.clone() };
        let addresses = resolver.addresses(gateway);
        let frontend = &gateway.spec.tls.frontend;
        let has_insecure_fallback = frontend
            .per_port
            .iter()
            .map(|entry| &entry.tls)
            .chain([&frontend.default])
            .filter_map(|tls| tls.validation.as_ref())
            .any(|validation| validation.allows_insecure_fallback());
        let mut parent = Self {
            key,
            rejection: check_gateway(gateway, &addresses),
            addresses,
            listeners: Vec::new(),
            client_certificate: client_certificate(gateway, &name.namespace, resolver),
            gateway: name,
            has_insecure_fallback,
            created: created(&gateway.metadata),
            other_problems: problems::ignored_infrastructure(gateway),
        };
        parent.add_listeners(&gateway.spec.listeners, gateway, resolver);
        parent
    }

    /// `parent` is the evaluated `gateway`.
    fn of_set(
        set: &ListenerSet,
        gateway: &Gateway,
        parent: &Self,
        resolver: &dyn ObjectResolver,
    ) -> Self {
        let name = ObjectName::of(&set.metadata);
        let gateway_name = &parent.gateway;
        let allowed = &gateway.spec.allowed_listeners.namespaces;
        let rejection = if allowed.allow(&name.namespace, &gateway_name.namespace, "None", resolver)
        {
            let message = format!("Gateway {gateway_name} is not accepted");
            parent.rejection.is_some().then(|| ConditionReason::new("ParentNotAccepted", message))
        } else {
            let message =
                format!("spec.allowedListeners of Gateway {gateway_name} excludes this namespace");
            Some(ConditionReason::new("NotAllowed", message))
        };
        let mut attached = Self {
            key: ParentKey { kind: ParentKind::ListenerSet, name },
            gateway: gateway_name.clone(),
            addresses: parent.addresses.clone(),
            rejection,
            listeners: Vec::new(),
            client_certificate: parent.client_certificate.clone(),
            has_insecure_fallback: parent.has_insecure_fallback,
            created: created(&set.metadata),
            other_problems: Vec::new(),
        };
        if attached.rejection.is_none() {
            attached.add_listeners(&set.spec.listeners, gateway, resolver);
        }
        attached
    }

    fn add_listeners(
        &mut self,
        specs: &[GatewayListener],
        gateway: &Gateway,
        resolver: &dyn ObjectResolver,
    ) {
        let evaluate = |spec| ListenerState::new(spec, &self.key, gateway, resolver);
        self.listeners = specs.iter().map(evaluate).collect();
        let found = problems::of_listener_settings(self, gateway, resolver);
        self.other_problems.extend(found);
    }

    /// Whether the object is not rejected, and has a valid listener.
    pub fn is_accepted(&self) -> bool {
        self.rejection.is_none() && self.listeners.iter().any(ListenerState::is_valid)
    }

    /// The addresses that belong to the object's Gateway.
    pub fn dedicated_addresses(&self) -> &[IpAddr] {
        match &self.addresses {
            GatewayAddresses::Own(addresses) => addresses,
            _ => &[],
        }
    }

    /// Whether the object's accepted listeners are served somewhere.
    pub fn is_served(&self) -> bool {
        self.rejection.is_none()
            && matches!(self.addresses, GatewayAddresses::Own(_) | GatewayAddresses::Shared)
    }

    /// The object's part of the proxies' configuration. Even without listeners, it makes nodes open
    /// their ports 80 and 443.
    pub fn routes(&self) -> Routes {
        let declare = |state: &ListenerState| {
            Some(DeclaredListener {
                listener: state.active.clone()?,
                certificates: state.secrets.iter().map(ToString::to_string).collect(),
                client_validation: state.client_validation.clone(),
            })
        };
        Routes {
            created: self.created.clone(),
            listeners: self.listeners.iter().filter_map(declare).collect(),
            addresses: self.dedicated_addresses().to_vec(),
            ..Routes::default()
        }
    }
}

fn check_gateway(gateway: &Gateway, addresses: &GatewayAddresses) -> Option<ConditionReason> {
    if let GatewayAddresses::Unsupported(message) = addresses {
        return Some(ConditionReason::new("UnsupportedAddress", message));
    }
    gateway.spec.infrastructure.parameters_ref.is_some().then(|| {
        let message =
            "Kontiki's Gateways have no parameters. Remove spec.infrastructure.parametersRef.";
        ConditionReason::new("InvalidParameters", message)
    })
}

fn client_certificate(
    gateway: &Gateway,
    namespace: &str,
    resolver: &dyn ObjectResolver,
) -> Option<Result<ObjectName, ConditionReason>> {
    const INVALID: &str = "InvalidClientCertificateRef";
    let reference = gateway.spec.tls.backend.client_certificate_ref.as_ref()?;
    let referrer = Referrer { kind: "Gateway", namespace, resolver };
    let secret = referrer.secret(reference, INVALID);
    Some(secret.and_then(|secret| referrer.check_certificate(&secret, INVALID).map(|()| secret)))
}
