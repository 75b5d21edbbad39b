//! Maintains the ConfigMaps that publish the cluster's CA certificates.
//!
//! `kube-root-ca.crt` is in every namespace, so that pods can verify the API server.
//! `extension-apiserver-authentication` tells aggregated API servers which CAs to trust for client
//! certificates and for this server's front proxy certificate.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use kontiki_apimachinery::certificates::FRONT_PROXY_NAME;
use kontiki_base::resources::{CONFIG_MAPS, NAMESPACES};
use kontiki_state::command::CONFIGURATION;
use serde_json::json;

use crate::framework::prelude::*;
use crate::framework::view::Settings;
use crate::namespace_key;

const ROOT_CA: &str = "kube-root-ca.crt";
const ROOT_CA_DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when \
                                   using internal endpoints such as the internal service IP or \
                                   kubernetes.default.svc. No other usage is guaranteed across \
                                   distributions of Kubernetes clusters.";
const EXTENSIONS: &str = "extension-apiserver-authentication";
/// The namespace of the ConfigMap for aggregated API servers.
const EXTENSIONS_NAMESPACE: &str = "kube-system";
/// The internal record that changes with each step of a CA rotation.
const ROTATION_RECORD: &str = "authorities";

pub struct CaPublisher;

impl Controller for CaPublisher {
    fn name(&self) -> &'static str {
        "root-ca-certificate-publisher-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            NAMESPACES => own_key,
            CONFIG_MAPS => if_published,
            CONFIGURATION => if_rotation,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let namespace = &*key.name;
        if !namespace_is_active(view, namespace) {
            return Ok(plan);
        }
        let settings = view.settings;
        if !settings.root_ca_pem.is_empty() {
            let data = BTreeMap::from([("ca.crt".to_owned(), settings.root_ca_pem.clone())]);
            let description = Some(ROOT_CA_DESCRIPTION);
            publish(&mut plan, view, (namespace, ROOT_CA), description, data)?;
        }
        if namespace == EXTENSIONS_NAMESPACE && !settings.front_proxy_ca_pem.is_empty() {
            let data = extension_auth_data(settings);
            publish(&mut plan, view, (namespace, EXTENSIONS), None, data)?;
        }
        Ok(plan)
    }
}

fn if_rotation(view: &View<'_>, record: &Object) -> Vec<WorkKey> {
    if &*record.key.name == ROTATION_RECORD { view.keys(NAMESPACES) } else { Vec::new() }
}

fn if_published(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let namespace = &*object.key.namespace;
    let name = &*object.key.name;
    if name == ROOT_CA || (name == EXTENSIONS && namespace == EXTENSIONS_NAMESPACE) {
        namespace_key(view, object)
    } else {
        Vec::new()
    }
}

/// Creates a ConfigMap, or restores its data.
fn publish(
    plan: &mut Plan,
    view: &View<'_>,
    (namespace, name): (&str, &str),
    description: Option<&str>,
    data: BTreeMap<String, String>,
) -> Result<(), Error> {
    let described = |text: &str| ("kubernetes.io/description".to_owned(), text.to_owned());
    match view.get::<ConfigMap>(namespace, name)? {
        Some(map) => plan.edit(&map.object, |value| value["data"] = json!(data)),
        None => plan.create(&ConfigMap {
            metadata: ObjectMeta {
                name: Some(name.into()),
                namespace: Some(namespace.into()),
                annotations: description.map(|text| BTreeMap::from([described(text)])),
                ..ObjectMeta::default()
            },
            data: Some(data),
            ..ConfigMap::default()
        }),
    }
    Ok(())
}

/// The CAs, and the headers that identify the user of a forwarded request, for aggregated API
/// servers.
fn extension_auth_data(settings: &Settings) -> BTreeMap<String, String> {
    let list = |item: &str| json!([item]).to_string();
    let data = [
        ("client-ca-file", settings.root_ca_pem.clone()),
        ("requestheader-client-ca-file", settings.front_proxy_ca_pem.clone()),
        ("requestheader-allowed-names", list(FRONT_PROXY_NAME)),
        ("requestheader-username-headers", list("X-Remote-User")),
        ("requestheader-uid-headers", list("X-Remote-Uid")),
        ("requestheader-group-headers", list("X-Remote-Group")),
        ("requestheader-extra-headers-prefix", list("X-Remote-Extra-")),
    ];
    BTreeMap::from(data.map(|(key, value)| (key.to_owned(), value)))
}
