//! Determines what applying an object would change, by a dry run on the server, which includes defaults, admission and
//! validation.

use anyhow::Result;
use kontiki_base::resources::ResourceId;
use kontiki_client::diff::{Difference, between};
use kontiki_client::json::text;
use kontiki_client::manifests::planned;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use serde_json::{Value, json};

/// Metadata fields that are omitted from the diff of a new object.
const IDENTITY_FIELDS: [&str; 4] = ["name", "namespace", "uid", "creationTimestamp"];

#[derive(Debug, PartialEq)]
pub enum Action {
    Create,
    Update,
    Unchanged,
    /// The server would reject the object, for this reason.
    Rejected(String),
}

/// One object of the plan.
pub struct Change {
    /// Kind and name, such as `Deployment default/web`.
    pub title: String,
    /// Empty if the cluster does not know the kind yet.
    pub resource: ResourceId,
    pub action: Action,
    pub differences: Vec<Difference>,
    pub old: Option<Value>,
    pub new: Value,
    /// Whether the server has validated it in a dry run.
    pub is_checked: bool,
}

impl Change {
    pub(super) async fn plan(
        objects: &ObjectClient,
        manifest: &Value,
        old: Option<Value>,
        namespace: &str,
    ) -> Result<Self> {
        let (kind, name) = (text(&manifest["kind"]), text(&manifest["metadata"]["name"]));
        let mut new = manifest.clone();
        let mut title = format!("{kind} {name}");
        let Ok(resource) = objects.resource_of(manifest) else {
            // Another manifest of the plan may define the kind.
            return Ok(Self::new(title, ResourceId::new(""), None, new, false));
        };
        // This also ensures that `metadata` is an object.
        let path = objects.path_of(manifest, namespace)?;
        if resource.is_namespaced {
            let own = manifest["metadata"]["namespace"].as_str();
            let namespace = own.unwrap_or(namespace).to_owned();
            title = format!("{kind} {namespace}/{name}");
            new["metadata"]["namespace"] = json!(namespace);
        }
        let response = objects.apply_at(&path, manifest, "&dryRun=All").await?;
        let group = resource
            .api_version
            .split_once('/')
            .map_or("", |(group, _)| group);
        let id = ResourceId::from_parts(group, &resource.plural);
        if response.code == 404 && old.is_none() {
            return Ok(Self::new(title, id, None, new, false));
        }
        match secrets::mask_error(response.json(), manifest) {
            Ok(dry_run) => Ok(Self::new(title, id, old, dry_run, true)),
            Err(error) if response.code < 500 => {
                let mut change = Self::new(title, id, old, new, true);
                change.action = Action::Rejected(format!("{error:#}"));
                change.differences.clear();
                Ok(change)
            }
            Err(error) => Err(error),
        }
    }

    fn new(
        title: String,
        resource: ResourceId,
        old: Option<Value>,
        new: Value,
        is_checked: bool,
    ) -> Self {
        let mut after = planned(&new);
        let before = match &old {
            Some(old) => planned(old),
            None => {
                // Every field of a new object is a difference, so omit those that the title already shows.
                if let Some(metadata) = after["metadata"].as_object_mut() {
                    metadata.retain(|field, _| !IDENTITY_FIELDS.contains(&field.as_str()));
                }
                if let Some(fields) = after.as_object_mut() {
                    fields.retain(|_, value| value.as_object().is_none_or(|it| !it.is_empty()));
                }
                json!({"apiVersion": new["apiVersion"], "kind": new["kind"]})
            }
        };
        let mut differences = between(&before, &after);
        if secrets::is_secret(&new) {
            secrets::mask_differences(&mut differences);
        }
        let action = match &old {
            None => Action::Create,
            Some(_) if differences.is_empty() => Action::Unchanged,
            Some(_) => Action::Update,
        };
        Self {
            title,
            resource,
            action,
            differences,
            old,
            new,
            is_checked,
        }
    }

    /// Whether applying the manifest would change the object or fail.
    pub fn is_change(&self) -> bool {
        self.action != Action::Unchanged
    }

    /// Whether applying the manifest would write the object.
    pub fn is_write(&self) -> bool {
        matches!(self.action, Action::Create | Action::Update)
    }

    pub fn to_json(&self) -> Value {
        let (action, reason) = match &self.action {
            Action::Create => ("create", None),
            Action::Update => ("update", None),
            Action::Unchanged => ("none", None),
            Action::Rejected(reason) => ("refused", Some(reason)),
        };
        let differences = self.differences.iter().map(Difference::to_json);
        json!({
            "object": self.title, "action": action, "reason": reason, "checked": self.is_checked,
            "differences": differences.collect::<Vec<_>>(),
        })
    }
}
