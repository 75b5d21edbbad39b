//! Restores the configs and secrets of a Compose service when `kontiki undo` reverts the service's
//! workload. `compose up` changes them together with the workload, so they have to be reverted
//! together too.

use anyhow::{Result, bail};
use kontiki_apimachinery::meta::Meta;
use kontiki_client::history::{ChangeType, ObjectRef, Version};
use kontiki_client::objects::ObjectClient;
use serde_json::Value;

use super::marks::{self, FILE_VERSIONS, content_version, payload, project_of};
use super::{recreate, reverted, write};
use crate::workload::{Spec, configuration_of};

/// A ConfigMap or Secret that has to be restored.
pub(super) struct File {
    object_ref: ObjectRef,
    /// `None` if it has been deleted.
    current: Option<Version>,
    wanted: Value,
}

/// Returns the ConfigMaps and Secrets that this version of a workload used, and that have changed
/// since. Fails if any of them cannot be restored.
pub(super) async fn changed_files(objects: &ObjectClient, workload: &Version) -> Result<Vec<File>> {
    let project = project_of(&workload.object);
    let template = Spec::of(&workload.object).template;
    let Some(versions) = Meta::new(&template).annotation(FILE_VERSIONS) else {
        return Ok(Vec::new());
    };
    let is_listed = |version: &str| versions.split(',').any(|it| it == version);
    let mut files = Vec::new();
    for (kind, name) in configuration_of(&template["spec"]) {
        let namespace = Meta::new(&workload.object).namespace().to_owned();
        let object_ref = ObjectRef { resource: objects.resource_named(kind)?, namespace, name };
        let history = object_ref.history(objects).await?;
        // An external object does not belong to the project, so it is not restored.
        let Some(last) = history.versions.last().filter(|it| project_of(&it.object) == project)
        else {
            continue;
        };
        let mut existing =
            history.versions.iter().rev().filter(|it| it.change != ChangeType::Deleted);
        let listed = existing.clone().find(|it| {
            is_listed(&it.revision.to_string()) || is_listed(content_version(&it.object))
        });
        let Some(wanted) = listed.or_else(|| existing.find(|it| it.revision < workload.revision))
        else {
            bail!(
                "the history no longer has the {kind} {} of that revision. Run `kontiki compose \
                 up` with the earlier files.",
                object_ref.name
            );
        };
        let current = Some(last.clone()).filter(|it| it.change != ChangeType::Deleted);
        if current.as_ref().is_none_or(|it| payload(&it.object) != payload(&wanted.object)) {
            files.push(File { object_ref, current, wanted: wanted.object.clone() });
        }
    }
    Ok(files)
}

impl File {
    /// Restores the object, and returns a note for the user.
    pub async fn restore(&self, objects: &ObjectClient, is_dry_run: bool) -> Result<String> {
        let ObjectRef { resource, namespace, name } = &self.object_ref;
        if let Some(current) = &self.current {
            let mut content = current.content();
            for field in ["data", "binaryData"] {
                content[field] = self.wanted[field].clone();
            }
            kontiki_apimachinery::json::remove_nulls(&mut content);
            marks::keep_content_version(&mut content, &self.wanted);
            let object = reverted(current, content);
            write(objects, "PUT", &self.object_ref.path(), &object, is_dry_run).await?;
        } else {
            let mut object = self.wanted.clone();
            marks::keep_content_version(&mut object, &self.wanted);
            recreate::recreate(objects, &resource.path(namespace, ""), &object, is_dry_run).await?;
        }
        Ok(format!("{}/{name} is restored together with the workload", resource.plural))
    }
}
