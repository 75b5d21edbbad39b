//! Resolves what the Gateway API's objects depend on in a snapshot, and records it.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Service};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_base::resources::{
    CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, NAMESPACES, NODES, ResourceId, SECRETS, SERVICES,
};
use kontiki_routes::gateway::{
    BACKEND_TLS_POLICIES, BackendTlsPolicy, CA_KEY, CLASSES, CONTROLLER, GATEWAYS, GRANTS, Gateway,
    GatewayAddresses, GatewayClass, Gateways, LISTENER_SETS, ListenerSet, ObjectName,
    ObjectResolver, Policies, ReferenceGrant,
};
use kontiki_routes::{Host, ReservedHosts, Transport, ingress, issuance};
use kontiki_settings::ClusterSettings;
use kontiki_state::{Key, Object, Snapshot};
use serde::de::DeserializeOwned;

use crate::inputs::Inputs;
use crate::node_ports::{PortUsers, is_contested};
use crate::route_object::RouteObject;
use crate::selector::selects;
use crate::{SnapshotResolver, gateway_addresses};

const BEGIN_CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----";

pub(crate) struct GatewayResolver<'a> {
    pub(crate) snapshot: &'a Snapshot,
    inputs: RefCell<Inputs>,
    /// This and the next field take a pass over many objects, and few Gateways need them.
    port_users: OnceCell<PortUsers>,
    ingress_hosts: OnceCell<BTreeSet<String>>,
}

/// The key that stands for all ReferenceGrants of a namespace among the inputs.
pub(crate) fn grants_key(namespace: &str) -> Key {
    Key::new(GRANTS, namespace, "")
}

impl<'a> GatewayResolver<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        Self {
            snapshot,
            inputs: RefCell::default(),
            port_users: OnceCell::new(),
            ingress_hosts: OnceCell::new(),
        }
    }

    /// Everything that has been read so far.
    pub(crate) fn into_inputs(self) -> Inputs {
        self.inputs.into_inner()
    }

    /// Evaluates the Gateways of the built-in controller. `written` is an object that is not stored
    /// yet, and replaces the stored one of its kind and name.
    pub(crate) fn gateways(&self, written: Option<&RouteObject>) -> Gateways {
        let mut gateways = self.list::<Gateway>(GATEWAYS);
        let mut sets = self.list::<ListenerSet>(LISTENER_SETS);
        match written {
            Some(RouteObject::Gateway(new)) => {
                gateways.retain(|it| ObjectName::of(&it.metadata) != ObjectName::of(&new.metadata));
                gateways.push(Arc::clone(new));
            }
            Some(RouteObject::ListenerSet(new)) => {
                sets.retain(|it| ObjectName::of(&it.metadata) != ObjectName::of(&new.metadata));
                sets.push(Arc::clone(new));
            }
            _ => {}
        }
        gateways.retain(|gateway| {
            let class = self.typed::<GatewayClass>(CLASSES, "", &gateway.spec.gateway_class_name);
            class.is_some_and(|class| class.spec.controller_name == CONTROLLER)
        });
        Gateways::evaluate(gateways, sets, self)
    }

    pub(crate) fn policies(&self) -> Policies {
        Policies::evaluate(self.list::<BackendTlsPolicy>(BACKEND_TLS_POLICIES), self)
    }

    pub(crate) fn find(
        &self,
        resource: &ResourceId,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<Object>> {
        let object = self.snapshot.find(resource, namespace, name);
        let revision = object.as_ref().map(|object| object.revision);
        self.inputs.borrow_mut().add_object(Key::new(resource, namespace, name), revision);
        object
    }

    /// An object that cannot be decoded counts as absent.
    pub(crate) fn typed<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        resource: &ResourceId,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<T>> {
        self.find(resource, namespace, name)?.typed().ok()
    }

    pub(crate) fn record_collection(&self, resource: &'static ResourceId) {
        self.inputs.borrow_mut().add_collection(self.snapshot, resource);
    }

    fn list<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        resource: &'static ResourceId,
    ) -> Vec<Arc<T>> {
        self.record_collection(resource);
        self.snapshot.list(resource, None, None).filter_map(|it| it.typed().ok()).collect()
    }

    pub(crate) fn settings(&self) -> Arc<ClusterSettings> {
        self.record_settings();
        crate::cluster_settings(self.snapshot)
    }

    fn record_settings(&self) {
        self.find(CONFIG_MAPS, kontiki_settings::NAMESPACE, kontiki_settings::NAME);
    }

    fn collect_ingress_hosts(&self) -> BTreeSet<String> {
        self.record_collection(INGRESS_CLASSES);
        let reserved = self.reserved_hosts();
        let mut hosts = BTreeSet::new();
        for object in self.list::<Ingress>(INGRESSES) {
            if ingress::claim(&object, &SnapshotResolver(self.snapshot)).is_some() {
                let namespace = object.metadata.namespace.as_deref().unwrap_or_default();
                let named = ingress::rule_hosts(&object);
                hosts.extend(
                    named.iter().filter(|it| reserved.allows(it, namespace)).map(Host::text),
                );
            }
        }
        hosts
    }
}

impl ObjectResolver for GatewayResolver<'_> {
    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>> {
        self.record_collection(GRANTS);
        self.inputs.borrow_mut().add_object(grants_key(namespace), None);
        let grants = self.snapshot.list(GRANTS, Some(namespace), None);
        grants.filter_map(|grant| grant.typed().ok()).collect()
    }

    fn namespace_matches(&self, selector: &LabelSelector, namespace: &str) -> bool {
        let namespace = self.typed::<Namespace>(NAMESPACES, "", namespace);
        namespace.is_some_and(|namespace| selects(selector, namespace.metadata.labels.as_ref()))
    }

    fn service(&self, name: &ObjectName) -> Option<Arc<Service>> {
        self.typed(SERVICES, &name.namespace, &name.name)
    }

    fn has_certificate(&self, secret: &ObjectName) -> bool {
        let find = |name: &str| self.find(SECRETS, &secret.namespace, name);
        let served = find(&secret.name).or_else(|| find(&issuance::stand_in_name(&secret.name)));
        served.is_some_and(|secret| crate::certificates::parse(&secret).is_ok())
    }

    fn has_ca_bundle(&self, config_map: &ObjectName) -> bool {
        let found = self.typed::<ConfigMap>(CONFIG_MAPS, &config_map.namespace, &config_map.name);
        let pem = found.as_ref().and_then(|it| it.data.as_ref()?.get(CA_KEY));
        pem.is_some_and(|pem| pem.contains(BEGIN_CERTIFICATE))
    }

    fn reserved_hosts(&self) -> Arc<ReservedHosts> {
        self.record_settings();
        crate::reserved_hosts(self.snapshot)
    }

    fn addresses(&self, gateway: &Gateway) -> GatewayAddresses {
        self.record_settings();
        if !gateway.status.addresses.is_empty() {
            let record = crate::pool_addresses_key();
            self.find(CONFIG_MAPS, &record.namespace, &record.name);
        }
        if !gateway.spec.addresses.is_empty() {
            self.record_collection(NODES);
        }
        gateway_addresses(self.snapshot, gateway)
    }

    fn port_user(
        &self,
        address: Option<IpAddr>,
        transport: Transport,
        port: u16,
    ) -> Option<String> {
        if !is_contested(&self.settings().address_pool, address) {
            return None;
        }
        self.port_users.get_or_init(|| PortUsers::read(self)).user(self, transport, port)
    }

    fn ingress_hosts(&self) -> &BTreeSet<String> {
        self.ingress_hosts.get_or_init(|| self.collect_ingress_hosts())
    }
}
