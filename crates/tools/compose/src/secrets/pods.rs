//! Connects the pod templates of a converted project with the Secrets of their containers.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Container, EnvFromSource, Secret, SecretEnvSource};
use kontiki_actions::undo::marks::FILE_VERSIONS;
use kontiki_apimachinery::meta::Meta;
use serde_json::{Value, json};

use super::hide::{Environments, REFERENCE};
use super::recipe::RECIPE;
use super::store;
use crate::apply;
use crate::cluster::Existing;
use crate::fields::{set_annotation, set_label};
use crate::load::Loaded;
use crate::names::{NAME, label_of, name_of, unique_name};
use crate::project::Project;
use crate::workload::Workload;

/// A workload annotation that lists the Secrets with a recipe that the pods use. On servers, every
/// workload has it, except those of versions that wrote values into pod templates.
pub(super) const SECRETS: &str = "kontiki.io/compose-secrets";
/// A workload annotation that lists the containers with an empty `entrypoint`. Their pod template
/// has the service's `command` in the place of an entry point, and `run` has to tell the two apart.
const NO_ENTRYPOINT: &str = "kontiki.io/compose-no-entrypoint";

fn has_recipe(object: &Value) -> bool {
    Meta::new(object).annotation(RECIPE).is_some()
}

pub(super) fn attach(
    project: &mut Project,
    loaded: &Loaded,
    environments: &Environments,
    existing: &Existing,
) {
    for service in &mut project.services {
        let label = service.workload.label(NAME).to_owned();
        let mut without_entrypoint = Vec::new();
        for container in &mut service.workload.pod_spec_mut().containers {
            let name = &service.record.services[&container.name];
            if is_empty_entrypoint(&loaded.document["services"][name]["entrypoint"]) {
                without_entrypoint.push(container.name.clone());
            }
            let Some(environment) = environments.get(name) else { continue };
            let secret = unique_name(&format!("{}/{}/env", existing.label, container.name));
            let mut metadata = store::metadata(&secret, &loaded.name, existing);
            // With this label, `up` keeps the Secret while it leaves the service alone.
            set_label(&mut metadata, NAME, &label);
            set_annotation(&mut metadata, RECIPE, &environment.recipe.to_text());
            let data = environment.data.iter();
            let data = data.map(|(key, value)| (key.clone(), ByteString(value.clone().into())));
            let data = (!environment.data.is_empty()).then(|| data.collect());
            project.shared.push(json!(Secret { metadata, data, ..Default::default() }));
            import(container, secret);
        }
        let mut used = service.workload.mounted("Secret");
        used.retain(|name| project.shared.iter().any(|it| name_of(it) == *name && has_recipe(it)));
        let used = Vec::from_iter(used).join(",");
        let metadata = &mut service.workload.metadata;
        set_annotation(metadata, SECRETS, &used);
        if !without_entrypoint.is_empty() {
            set_annotation(metadata, NO_ENTRYPOINT, &without_entrypoint.join(","));
        }
    }
}

fn is_empty_entrypoint(entrypoint: &Value) -> bool {
    *entrypoint == json!([]) || *entrypoint == json!([""])
}

/// Whether a deployed container has an empty `entrypoint`; `None` if an earlier version deployed
/// it, which did not record that.
pub fn has_no_entrypoint(workload: &Workload, container: &str) -> Option<bool> {
    workload.annotation(SECRETS)?;
    Some(workload.annotation(NO_ENTRYPOINT).unwrap_or("").split(',').any(|it| it == container))
}

/// Makes a container import a Secret as its environment, and refer to the hidden words in it.
fn import(container: &mut Container, secret: String) {
    let secret_ref = Some(SecretEnvSource { name: secret, optional: None });
    container.env_from = Some(vec![EnvFromSource { secret_ref, ..Default::default() }]);
    let words = container.command.iter_mut().chain(&mut container.args).flatten();
    let values = container.env.iter_mut().flatten().filter_map(|it| it.value.as_mut());
    for text in words.chain(values) {
        if let Some(variable) = text.strip_prefix(REFERENCE) {
            *text = format!("$({variable})");
        }
    }
}

/// Leaves out the Secrets of the services that are not selected. Their containers would otherwise
/// get the new values at their next restart.
pub fn drop_unselected(project: &mut Project) {
    project.shared.retain(|it| !has_recipe(it) || !project.untouched.contains(label_of(it, NAME)));
}

/// [`apply::spec_hash`] for a workload whose Secrets `secret set` can change. The versions of the
/// Secrets follow the hash of the rest, so that `secret set` can replace them without the Compose
/// file. The next `up` then finds the workload unchanged.
pub fn spec_hash(workload: &Workload) -> Option<String> {
    workload.annotation(SECRETS).filter(|it| !it.is_empty())?;
    let mut rest = workload.clone();
    rest.metadata.annotations = None;
    let annotations = rest.pod_metadata_mut().annotations.as_mut();
    let versions = annotations.and_then(|it| it.remove(FILE_VERSIONS)).unwrap_or_default();
    Some(with_versions(&apply::spec_hash(&rest), &versions))
}

/// Sets the versions in a result of [`spec_hash`].
pub(super) fn with_versions(hash: &str, versions: &str) -> String {
    format!("{}-{versions}", hash.split_once('-').map_or(hash, |it| it.0))
}
