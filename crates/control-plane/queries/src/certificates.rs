//! Finds the TLS Secrets of Ingresses and Gateways. Parsed certificates are cached for each
//! revision of a Secret.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::{
    CONFIG_MAPS, GATEWAY_CLASSES, GATEWAYS, INGRESSES, LISTENER_SETS, SECRETS,
};
use kontiki_routes::certificate::{Parsed, TlsCertificate};
use kontiki_routes::gateway::{
    CONTROLLER, Gateway, GatewayClass, Gateways, ListenerSet, ObjectName, Parent,
};
use kontiki_routes::{HTTP_PORT, Host, ListenerProtocol, Routes, challenges, ingress, issuance};
use kontiki_settings::{Issuer, NAMESPACE};
use kontiki_state::{Key, Object, Snapshot};

use crate::gateway_resolver::GatewayResolver;
use crate::{SnapshotResolver, cluster_settings};

/// An entry of an Ingress's `tls`, or a certificate of a listener.
#[derive(Debug)]
pub struct TlsReference {
    pub secret: Key,
    pub hosts: Vec<Host>,
    /// The name of the listener, for a Gateway or a ListenerSet.
    pub listener: Option<String>,
}

/// The TLS references of an Ingress, a Gateway or a ListenerSet. Only what Kontiki serves is
/// included.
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
    } else if let Some(parent) = evaluate_alone(snapshot, object) {
        for listener in parent.listeners.iter().filter(|listener| listener.active.is_some()) {
            found.extend(listener.secrets.iter().map(|ObjectName { namespace, name }| {
                TlsReference {
                    secret: Key::new(SECRETS, namespace.as_str(), name.as_str()),
                    hosts: vec![listener.host()],
                    listener: Some(listener.spec.name.clone()),
                }
            }));
        }
    }
    found
}

/// Evaluates a Gateway or a ListenerSet in isolation. Conflicts with other Gateways do not affect
/// its certificates.
fn evaluate_alone(snapshot: &Snapshot, object: &Object) -> Option<Parent> {
    let (gateway, sets) = match &object.key.resource {
        GATEWAYS => (object.typed::<Gateway>().ok()?, Vec::new()),
        LISTENER_SETS => {
            let set = object.typed::<ListenerSet>().ok()?;
            let name = set.gateway()?;
            (snapshot.find(GATEWAYS, &name.namespace, &name.name)?.typed().ok()?, vec![set])
        }
        _ => return None,
    };
    let class = snapshot.find(GATEWAY_CLASSES, "", &gateway.spec.gateway_class_name)?;
    if class.typed::<GatewayClass>().ok()?.spec.controller_name != CONTROLLER {
        return None;
    }
    let evaluated = Gateways::evaluate(vec![gateway], sets, &GatewayResolver::new(snapshot));
    evaluated.parents().find(|it| *it.key.kind.resource() == object.key.resource).cloned()
}

/// The key of the ConfigMap with the pending ACME challenges.
pub fn challenges_key() -> Key {
    Key::new(CONFIG_MAPS, NAMESPACE, challenges::CONFIG_MAP)
}

/// The routes that answer the pending ACME challenges, if there are any. A Gateway's dedicated
/// addresses answer the challenges for the hosts of the Gateway's TLS listeners, unless the Gateway
/// uses port 80 for another protocol.
pub fn challenge_routes(snapshot: &Snapshot, gateways: &Gateways) -> Option<Routes> {
    let config_map = snapshot.get(&challenges_key())?.typed::<ConfigMap>().ok()?;
    let data = config_map.data.as_ref().filter(|data| !data.is_empty())?;
    let listeners =
        || gateways.parents().flat_map(|it| &it.listeners).filter_map(|it| it.active.as_ref());
    let occupied: BTreeSet<_> = listeners()
        .filter(|it| it.port() == HTTP_PORT)
        .filter(|it| !matches!(it.protocol(), ListenerProtocol::Http | ListenerProtocol::Udp))
        .flat_map(|it| it.addresses().flatten())
        .collect();
    let dedicated_addresses = |host: &str| {
        let secure =
            listeners().filter(|it| it.protocol().terminates_tls() && it.host.covers(host));
        let addresses: BTreeSet<_> = secure.flat_map(|it| it.addresses().flatten()).collect();
        addresses.difference(&occupied).copied().collect()
    };
    Some(challenges::routes(data, dedicated_addresses))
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
