//! Collects the parts of a service's pod during the conversion. A service with `network_mode:
//! service:NAME` becomes an additional container in the pod of that service.

use std::collections::BTreeMap;

use anyhow::Result;
use k8s_openapi::api::core::v1::{
    self, PersistentVolumeClaim, PodSpec, PodTemplateSpec, SecurityContext, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::names::qualified_name;
use kontiki_pod_options::{
    ContainerOptions, LIFECYCLE_ANNOTATION, Lifecycle, Lifecycles, POD_ANNOTATION, PodOptions,
};
use serde_json::json;

use crate::fields::{Labels, push_unique};
use crate::mapping::Mapping;

/// A pod annotation with a JSON object. It holds the labels of a service whose keys are invalid in
/// Kubernetes, or reserved by Kontiki.
const OTHER_LABELS: &str = "kontiki.io/compose-labels";

pub struct Pod {
    pub spec: PodSpec,
    pub options: PodOptions,
    lifecycles: Lifecycles,
    annotations: BTreeMap<String, String>,
    other_labels: BTreeMap<String, String>,
    /// Whether the service has only one pod.
    pub is_single: bool,
    /// Whether the pod must end before the next one starts, because both would use the same files
    /// or ports.
    pub is_exclusive: bool,
    /// The claims of the pod's anonymous volumes.
    pub claims: Vec<PersistentVolumeClaim>,
}

pub struct Container {
    pub spec: v1::Container,
    pub options: ContainerOptions,
}

impl Container {
    pub fn new(name: &str, image: &str) -> Self {
        Self {
            spec: v1::Container {
                name: name.to_owned(),
                image: Some(image.to_owned()),
                ..Default::default()
            },
            options: ContainerOptions::default(),
        }
    }

    pub fn is_privileged(&self) -> bool {
        self.spec.security_context.as_ref().is_some_and(|it| it.privileged == Some(true))
    }

    pub fn security_context(&mut self) -> &mut SecurityContext {
        self.spec.security_context.get_or_insert_default()
    }
}

impl Pod {
    pub fn new(is_single: bool) -> Self {
        Self {
            spec: PodSpec {
                automount_service_account_token: Some(false),
                enable_service_links: Some(false),
                ..Default::default()
            },
            options: PodOptions::default(),
            lifecycles: Lifecycles::new(),
            annotations: BTreeMap::new(),
            other_labels: BTreeMap::new(),
            is_single,
            is_exclusive: false,
            claims: Vec::new(),
        }
    }

    pub fn is_on_host_network(&self) -> bool {
        self.spec.host_network == Some(true)
    }

    pub fn add(&mut self, container: Container, lifecycle: Lifecycle) {
        let name = container.spec.name.clone();
        self.lifecycles.insert(name.clone(), lifecycle);
        self.spec.containers.push(container.spec);
        if container.options != ContainerOptions::default() {
            self.options.containers.insert(name, container.options);
        }
    }

    /// Adds a volume under a generated name, and returns that name. A claim that the pod already
    /// has keeps its volume, because all mounts of a claim must use the same volume.
    pub fn add_volume(&mut self, source: Volume) -> String {
        let volumes = self.spec.volumes.or_empty();
        let claim = &source.persistent_volume_claim;
        let is_same = |it: &Volume| claim.is_some() && it.persistent_volume_claim == *claim;
        let position = volumes.iter().position(is_same);
        let name = format!("volume-{}", position.unwrap_or(volumes.len()));
        push_unique(&mut self.spec.volumes, Volume { name: name.clone(), ..source });
        name
    }

    /// Consumes `labels` and `annotations`. Both become annotations, because Kubernetes restricts
    /// the values of labels.
    pub fn take_labels(&mut self, service: &mut Mapping<'_>) -> Result<()> {
        let labels = service.pairs("labels")?;
        let is_for_proxy = |key: &str| key.starts_with("traefik.") || key.starts_with("caddy");
        if labels.iter().any(|(key, _)| is_for_proxy(key)) {
            service.note(
                "labels",
                "these labels become annotations of the pod, so proxies that read Docker's labels \
                 do not find them. Use an Ingress instead.",
            );
        }
        for (key, value) in labels.into_iter().chain(service.pairs("annotations")?) {
            let is_allowed = qualified_name(&key).is_empty() && !key.starts_with("kontiki.io/");
            if is_allowed {
                self.annotations.insert(key, value);
            } else {
                self.other_labels.insert(key, value);
            }
        }
        Ok(())
    }

    pub fn into_template(mut self, labels: Labels) -> PodTemplateSpec {
        self.annotations.insert(POD_ANNOTATION.into(), json!(self.options).to_string());
        self.annotations.insert(LIFECYCLE_ANNOTATION.into(), json!(self.lifecycles).to_string());
        if !self.other_labels.is_empty() {
            self.annotations.insert(OTHER_LABELS.into(), json!(self.other_labels).to_string());
        }
        let metadata = ObjectMeta {
            labels: Some(labels),
            annotations: Some(self.annotations),
            ..Default::default()
        };
        PodTemplateSpec { metadata: Some(metadata), spec: Some(self.spec) }
    }
}
