//! Finds the TLS Secrets of Ingresses and Gateways, and parses each revision of them once.

use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::cluster_settings::Issuer;
use kontiki_base::resources::{GATEWAYS, INGRESSES, SECRETS};
use kontiki_routes::certificate::{Parsed, TlsCertificate};
use kontiki_routes::{Host, gateway, ingress, issuance};
use kontiki_state::{Key, Object, Snapshot};

use crate::{SnapshotResolver, cluster_settings};

/// An entry of an Ingress's `tls`, or a certificate of a listener.
#[derive(Debug)]
pub struct TlsReference {
    pub secret: Key,
    pub hosts: Vec<Host>,
    /// The name of the listener, for a Gateway.
    pub listener: Option<String>,
}

/// The references of an Ingress or a Gateway. There are none if Kontiki does not serve it.
pub fn references(snapshot: &Snapshot, object: &Object) -> Vec<TlsReference> {
    let resolver = SnapshotResolver(snapshot);
    let mut found = Vec::new();
    if object.key.resource == *INGRESSES
        && let Ok(parsed) = object.typed::<Ingress>()
        && ingress::claim(&parsed, &resolver).is_some()
    {
        for (name, hosts) in ingress::certificates(&parsed) {
            let secret = Key::new(SECRETS, Arc::clone(&object.key.namespace), name);
            found.push(TlsReference { secret, hosts, listener: None });
        }
    } else if object.key.resource == *GATEWAYS
        && let Ok(parsed) = object.typed::<gateway::Gateway>()
        && resolver.is_built_in_class(&parsed.spec.gateway_class_name)
    {
        let listeners = gateway::listeners(&parsed, &resolver);
        for listener in listeners.iter().filter(|listener| listener.rejection.is_none()) {
            found.extend(listener.secrets.iter().map(|(namespace, name)| TlsReference {
                secret: Key::new(SECRETS, namespace.as_str(), name.as_str()),
                hosts: vec![listener.host()],
                listener: Some(listener.spec.name.clone()),
            }));
        }
    }
    found
}

/// The Secret that is served for a reference: the named one, or else its stand-in.
pub fn served_secret(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<Arc<Object>> {
    let stand_in = || snapshot.find(SECRETS, namespace, &issuance::stand_in_name(name));
    snapshot.find(SECRETS, namespace, name).or_else(stand_in)
}

/// The certificate in [`served_secret`].
pub fn served(snapshot: &Snapshot, namespace: &str, name: &str) -> Option<Arc<Parsed>> {
    served_secret(snapshot, namespace, name).map(|secret| parse(&secret))
}

pub fn parse(secret: &Object) -> Arc<Parsed> {
    let Ok(parsed) = secret.project(|object: &Object| {
        // A Secret that cannot be decoded has no certificate.
        let secret = object.typed::<Secret>().unwrap_or_default();
        Ok::<_, Infallible>(TlsCertificate::from_secret(&secret))
    });
    parsed
}

/// Whether the cluster's settings name an issuer.
pub fn has_issuer(snapshot: &Snapshot) -> bool {
    matches!(cluster_settings(snapshot).certificate_issuer, Some(Issuer::Acme(_) | Issuer::Local))
}
