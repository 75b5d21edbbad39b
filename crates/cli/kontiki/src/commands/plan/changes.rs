//! Determines what applying an object would change, by a dry run on the server, which includes defaults, admission and
//! validation.

use anyhow::Result;
use serde_json::{Value, json};

use super::manifests::planned;
use crate::difference::{Difference, between};
use crate::objects::Objects;
use crate::secrets;

/// Fields of metadata that say nothing new of an object that is new.
const GIVEN: [&str; 4] = ["name", "namespace", "uid", "creationTimestamp"];

/// What would become of an object.
#[derive(Debug, PartialEq)]
pub enum What {
    /// It is new.
    Create,
    /// It becomes another.
    Update,
    /// It stays as it is.
    Nothing,
    /// The server would not take it, for this reason.
    Refused(String),
}

/// One object of the plan.
pub struct Change {
    /// `Deployment default/web`.
    pub title: String,
    /// Resource with its group, as quotas name it.
    pub resource: String,
    /// What becomes of it.
    pub what: What,
    /// Field by field.
    pub differences: Vec<Difference>,
    /// The object before.
    pub old: Option<Value>,
    /// The object after.
    pub new: Value,
    /// Whether the server has looked at it.
    pub is_checked: bool,
}

impl Change {
    /// Asks the server what would become of a manifest.
    pub async fn plan(
        objects: &mut Objects,
        manifest: &Value,
        old: Option<Value>,
        namespace: &str,
    ) -> Result<Self> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (kind, name) = (text(&manifest["kind"]), text(&manifest["metadata"]["name"]));
        let mut new = manifest.clone();
        let Ok(resource) = objects.of(manifest) else {
            // Of a kind that another object of the plan may define.
            let title = format!("{kind} {name}");
            return Ok(Self::new(title, String::new(), None, new, false));
        };
        let mut title = format!("{kind} {name}");
        if resource.is_namespaced {
            let own = manifest["metadata"]["namespace"].as_str();
            let namespace = own.unwrap_or(namespace).to_owned();
            title = format!("{kind} {namespace}/{name}");
            new["metadata"]["namespace"] = json!(namespace);
        }
        let path = objects.path_of(manifest, namespace)?;
        let answer = objects.apply_at(&path, manifest, "&dryRun=All").await?;
        let id = match resource.api_version.split_once('/') {
            Some((group, _)) => format!("{}.{group}", resource.plural),
            None => resource.plural.clone(),
        };
        if answer.code == 404 && old.is_none() {
            return Ok(Self::new(title, id, None, new, false));
        }
        match secrets::mask_error(answer.json(), manifest) {
            Ok(answered) => Ok(Self::new(title, id, old, answered, true)),
            Err(error) if answer.code < 500 => {
                let mut change = Self::new(title, id, old, new, true);
                change.what = What::Refused(format!("{error:#}"));
                change.differences.clear();
                Ok(change)
            }
            Err(error) => Err(error),
        }
    }

    fn new(
        title: String,
        resource: String,
        old: Option<Value>,
        new: Value,
        is_checked: bool,
    ) -> Self {
        let mut after = planned(&new);
        let before = match &old {
            Some(old) => planned(old),
            None => {
                // Of a new object everything is new: no need to say again what it is.
                if let Some(metadata) = after["metadata"].as_object_mut() {
                    metadata.retain(|field, _| !GIVEN.contains(&field.as_str()));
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
        let what = match &old {
            None => What::Create,
            Some(_) if differences.is_empty() => What::Nothing,
            Some(_) => What::Update,
        };
        Self {
            title,
            resource,
            what,
            differences,
            old,
            new,
            is_checked,
        }
    }

    /// Whether applying would change something, or fail to.
    pub fn is_one(&self) -> bool {
        self.what != What::Nothing
    }

    /// Whether the object will be as planned.
    pub fn will_be(&self) -> bool {
        matches!(self.what, What::Create | What::Update)
    }

    /// For machines.
    pub fn to_json(&self) -> Value {
        let (what, reason) = match &self.what {
            What::Create => ("create", None),
            What::Update => ("update", None),
            What::Nothing => ("none", None),
            What::Refused(why) => ("refused", Some(why)),
        };
        let differences = self.differences.iter();
        let differences =
            differences.map(|it| json!({"path": it.path, "old": it.old, "new": it.new}));
        json!({
            "object": self.title, "action": what, "reason": reason, "checked": self.is_checked,
            "differences": differences.collect::<Vec<_>>(),
        })
    }
}
