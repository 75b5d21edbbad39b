//! The objects that a one-off container needs on servers, and that the release lacks. They get
//! names of their own, and are deleted with the pod.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, Secret, SecretKeySelector, Service};
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_client::typed;
use kontiki_pod_options::{NETWORKS_ANNOTATION, POD_ANNOTATION};
use serde_json::{Value, json};

use crate::fields::set_annotation;
use crate::load::Variables;
use crate::names::{kind_of, name_of, unique_name};
use crate::workload::Workload;

pub(super) struct Attachments {
    /// Makes the names differ from those of other one-off containers.
    seed: u64,
    objects: Vec<Value>,
}

impl Attachments {
    pub fn new() -> Self {
        Self { seed: SystemRandom.bits(), objects: Vec::new() }
    }

    pub fn into_objects(self) -> Vec<Value> {
        self.objects
    }

    /// Adds a copy of an object without its metadata, and returns the name of the copy.
    fn add(&mut self, mut object: Value, stem: &str) -> String {
        let name = unique_name(&format!("run-{stem}-{:x}", self.seed));
        let annotations = object["metadata"]["annotations"].take();
        object["metadata"] = json!({"name": name});
        if let Some(networks) = annotations.get(NETWORKS_ANNOTATION) {
            object["metadata"]["annotations"] = json!({NETWORKS_ANNOTATION: networks});
        }
        self.objects.push(object);
        name
    }

    /// Copies the ConfigMaps and Secrets among `objects` that a workload uses, and makes it use the
    /// copies.
    pub fn copy_files(&mut self, workload: &mut Workload, objects: &[Value]) {
        for object in objects {
            let kind = kind_of(object);
            let name = name_of(object);
            if !matches!(kind, "ConfigMap" | "Secret") || !workload.mounted(kind).contains(name) {
                continue;
            }
            let copy = self.add(object.clone(), name);
            let spec = workload.pod_spec_mut();
            let volumes = spec.volumes.iter_mut().flatten();
            let references: Vec<&mut String> = if kind == "Secret" {
                let sources = spec.containers.iter_mut().flat_map(|it| &mut it.env_from).flatten();
                let imported = sources.filter_map(|it| Some(&mut it.secret_ref.as_mut()?.name));
                let mounted = volumes.filter_map(|it| it.secret.as_mut()?.secret_name.as_mut());
                imported.chain(mounted).collect()
            } else {
                volumes.filter_map(|it| Some(&mut it.config_map.as_mut()?.name)).collect()
            };
            for reference in references.into_iter().filter(|it| it.as_str() == name) {
                reference.clone_from(&copy);
            }
        }
    }

    /// Copies the headless Service of a workload, and makes it the workload's own Service.
    pub fn copy_headless(
        &mut self,
        workload: &mut Workload,
        headless: &Service,
    ) -> anyhow::Result<()> {
        let mut options = workload.pod_options()?;
        options.service = Some(self.add(json!(headless), typed::name_of(headless)));
        set_annotation(workload.pod_metadata_mut(), POD_ANNOTATION, &json!(options).to_string());
        Ok(())
    }

    /// Passes the variables of `--env` and `--env-from-file` through a Secret.
    pub fn hide_variables(&mut self, workload: &mut Workload, variables: Variables) {
        if variables.is_empty() {
            return;
        }
        // Not every name of a variable is a valid key, so the keys are numbers.
        let data = variables.values().enumerate();
        let data = data.map(|(idx, value)| (idx.to_string(), ByteString(value.clone().into())));
        let secret = Secret { data: Some(data.collect()), ..Default::default() };
        let secret = self.add(json!(secret), "env");
        for container in &mut workload.pod_spec_mut().containers {
            let env = container.env.get_or_insert_default();
            env.retain(|it| !variables.contains_key(&it.name));
            for (idx, name) in variables.keys().enumerate() {
                let key = SecretKeySelector {
                    name: secret.clone(),
                    key: idx.to_string(),
                    optional: None,
                };
                let source = EnvVarSource { secret_key_ref: Some(key), ..Default::default() };
                env.push(EnvVar { name: name.clone(), value: None, value_from: Some(source) });
            }
        }
    }
}
