//! Resolves the references of Ingresses in a snapshot.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::IngressClass;
use kontiki_base::resources::{INGRESS_CLASSES, SECRETS, SERVICES};
use kontiki_routes::ingress;
use kontiki_state::Snapshot;

pub struct SnapshotResolver<'a>(pub &'a Snapshot);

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

    fn certificate(
        &self,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<kontiki_routes::certificate::Parsed>> {
        crate::certificates::served(self.0, namespace, name)
    }

    fn has_issuer(&self) -> bool {
        crate::certificates::has_issuer(self.0)
    }
}
