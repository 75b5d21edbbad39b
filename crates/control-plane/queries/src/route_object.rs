//! An Ingress or an object of the Gateway API, decoded from the store or from a request.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_base::json::from_value;
use kontiki_base::resources::INGRESSES;
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, BackendTlsPolicy, GATEWAYS, Gateway, GatewayListener, LISTENER_SETS,
    ListenerSet, ObjectName, ParentKey, ParentKind, Route, RouteKind,
};
use kontiki_routes::{Host, ingress};
use kontiki_state::Object;
use serde_json::Value;

pub(crate) enum RouteObject {
    Ingress(Arc<Ingress>),
    Gateway(Arc<Gateway>),
    ListenerSet(Arc<ListenerSet>),
    Route(RouteKind, Arc<Route>),
    Policy(Arc<BackendTlsPolicy>),
}

impl RouteObject {
    /// `None` if the object has another kind or cannot be decoded.
    pub(crate) fn stored(object: &Object) -> Option<Self> {
        Some(match &object.key.resource {
            INGRESSES => Self::Ingress(object.typed().ok()?),
            GATEWAYS => Self::Gateway(object.typed().ok()?),
            LISTENER_SETS => Self::ListenerSet(object.typed().ok()?),
            BACKEND_TLS_POLICIES => Self::Policy(object.typed().ok()?),
            other => Self::Route(RouteKind::from_resource(other)?, object.typed().ok()?),
        })
    }

    /// Like `stored`, for an object that is being written.
    pub(crate) fn written(object: &Value) -> Option<Self> {
        Some(match object["kind"].as_str()? {
            "Ingress" => Self::Ingress(Arc::new(from_value(object).ok()?)),
            "Gateway" => Self::Gateway(Arc::new(from_value(object).ok()?)),
            "ListenerSet" => Self::ListenerSet(Arc::new(from_value(object).ok()?)),
            "BackendTLSPolicy" => Self::Policy(Arc::new(from_value(object).ok()?)),
            other => Self::Route(RouteKind::from_name(other)?, Arc::new(from_value(object).ok()?)),
        })
    }

    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Ingress(_) => "Ingress",
            Self::Gateway(_) => "Gateway",
            Self::ListenerSet(_) => "ListenerSet",
            Self::Route(kind, _) => kind.name(),
            Self::Policy(_) => "BackendTLSPolicy",
        }
    }

    pub(crate) fn name(&self) -> ObjectName {
        let metadata: &ObjectMeta = match self {
            Self::Ingress(ingress) => &ingress.metadata,
            Self::Gateway(gateway) => &gateway.metadata,
            Self::ListenerSet(set) => &set.metadata,
            Self::Route(_, route) => &route.metadata,
            Self::Policy(policy) => &policy.metadata,
        };
        ObjectName::of(metadata)
    }

    /// The key of a Gateway or a ListenerSet.
    pub(crate) fn parent_key(&self) -> Option<ParentKey> {
        let kind = match self {
            Self::Gateway(_) => ParentKind::Gateway,
            Self::ListenerSet(_) => ParentKind::ListenerSet,
            _ => return None,
        };
        Some(ParentKey { kind, name: self.name() })
    }

    /// The hosts and wildcards that the object names.
    pub(crate) fn hosts(&self) -> BTreeSet<String> {
        let of_listeners = |listeners: &[GatewayListener]| -> BTreeSet<String> {
            listeners.iter().map(|listener| listener.hostname.clone()).collect()
        };
        let mut hosts: BTreeSet<String> = match self {
            Self::Ingress(object) => ingress::hosts(object).iter().map(Host::text).collect(),
            Self::Gateway(gateway) => of_listeners(&gateway.spec.listeners),
            Self::ListenerSet(set) => of_listeners(&set.spec.listeners),
            Self::Route(_, route) => route.spec.hostnames.iter().cloned().collect(),
            Self::Policy(_) => BTreeSet::new(),
        };
        hosts.remove("");
        hosts
    }
}
