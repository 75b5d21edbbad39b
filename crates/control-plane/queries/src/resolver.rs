//! Resolves the references of Ingresses, Gateways and routes in a snapshot.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Namespace, Secret, Service};
use k8s_openapi::api::networking::v1::IngressClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_base::resources::{INGRESS_CLASSES, NAMESPACES, SECRETS, SERVICES};
use kontiki_routes::gateway::{
    CLASSES, CONTROLLER, GATEWAYS, GRANTS, Gateway, GatewayClass, ObjectResolver, ReferenceGrant,
};
use kontiki_routes::ingress;
use kontiki_state::Snapshot;

use crate::selector::selects;

pub struct SnapshotResolver<'a>(pub &'a Snapshot);

impl SnapshotResolver<'_> {
    /// Whether a GatewayClass names the built-in controller.
    pub fn is_built_in_class(&self, class: &str) -> bool {
        let class =
            self.0.find(CLASSES, "", class).and_then(|class| class.typed::<GatewayClass>().ok());
        class.is_some_and(|class| class.spec.controller_name == CONTROLLER)
    }
}

impl ObjectResolver for SnapshotResolver<'_> {
    fn gateway(&self, namespace: &str, name: &str) -> Option<Arc<Gateway>> {
        let gateway = self.0.find(GATEWAYS, namespace, name)?.typed::<Gateway>();
        gateway.ok().filter(|gateway| self.is_built_in_class(&gateway.spec.gateway_class_name))
    }

    fn grants(&self, namespace: &str) -> Vec<Arc<ReferenceGrant>> {
        self.0.list(GRANTS, Some(namespace), None).filter_map(|grant| grant.typed().ok()).collect()
    }

    fn namespace_matches(&self, selector: &LabelSelector, namespace: &str) -> bool {
        let namespace = self
            .0
            .find(NAMESPACES, "", namespace)
            .and_then(|namespace| namespace.typed::<Namespace>().ok());
        namespace.is_some_and(|namespace| selects(selector, namespace.metadata.labels.as_ref()))
    }

    fn has_port(&self, namespace: &str, service: &str, port: i32) -> bool {
        let service = self
            .0
            .find(SERVICES, namespace, service)
            .and_then(|service| service.typed::<Service>().ok());
        service.is_some_and(|service| {
            let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref());
            ports.unwrap_or_default().iter().any(|it| it.port == port)
        })
    }

    fn has_certificate(&self, namespace: &str, secret: &str) -> bool {
        let secret = self
            .0
            .find(SECRETS, namespace, secret)
            .and_then(|secret| secret.typed::<Secret>().ok());
        let has = |name: &str, begin: &[u8]| {
            let data = secret.as_ref().and_then(|secret| secret.data.as_ref()?.get(name));
            data.is_some_and(|data| data.0.windows(begin.len()).any(|window| window == begin))
        };
        has("tls.crt", b"-----BEGIN CERTIFICATE-----") && has("tls.key", b"-----BEGIN ")
    }
}

impl ingress::Resolver for SnapshotResolver<'_> {
    fn ingress_class(&self, name: &str) -> Option<Arc<IngressClass>> {
        // A class that cannot be decoded still exists, and so is not adopted.
        Some(self.0.find(INGRESS_CLASSES, "", name)?.typed().unwrap_or_default())
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>> {
        self.0.find(SECRETS, namespace, name)?.typed().ok()
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        self.0.find(SERVICES, namespace, name)?.typed().ok()
    }
}
