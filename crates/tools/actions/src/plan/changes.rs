//! Determines what applying an object would change, by a dry run on the server, which includes
//! defaults, admission and validation.

use anyhow::Result;
use kontiki_apimachinery::json::remove_nulls;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{ResourceId, SERVICES};
use kontiki_base::status::Reason;
use kontiki_client::diff::{Difference, between};
use kontiki_client::error::with_reason;
use kontiki_client::json::items;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use serde_json::{Value, json};

use super::lines::line_diff;
use super::preceding::{PrecedingChanges, Verdict};
use crate::apply::content;
use crate::apply::request::Request;
use crate::apply::target::Target;

/// Shown for a value that a dry run only pretends to allocate.
const ALLOCATED: &str = "(chosen by the server)";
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
    /// Empty if the manifest names no kind of the cluster, or no object.
    pub resource: ResourceId,
    pub action: Action,
    pub differences: Vec<Difference>,
    pub old: Option<Value>,
    pub new: Value,
    /// Whether the server has validated the whole object in a dry run.
    pub is_checked: bool,
    /// Whether it is rejected for a wrong kind, name, field or type.
    pub is_malformed: bool,
    pub warnings: Vec<String>,
}

impl Change {
    pub(super) async fn plan(
        objects: &ObjectClient,
        target: &Target,
        preceding: PrecedingChanges<'_>,
    ) -> Result<Self> {
        let mut change = Self {
            title: target.title(),
            resource: ResourceId::new(""),
            action: Action::Create,
            differences: Vec::new(),
            old: target.read(objects).await?,
            new: target.manifest.clone(),
            is_checked: true,
            is_malformed: false,
            warnings: target.warnings.clone(),
        };
        let manifest = &target.manifest;
        let old = change.old.as_ref();
        let endpoint = match &target.endpoint {
            Ok(endpoint) => endpoint,
            Err(error) => return Ok(change.rejected(error.to_string(), true)),
        };
        if !endpoint.is_served && !preceding.defines(manifest) {
            let reason = "the CustomResourceDefinition of this kind is rejected";
            return Ok(change.rejected(reason.to_owned(), false));
        }
        let (verdict, warnings) = preceding.dry_run(objects, endpoint, manifest, old).await?;
        change.resource = endpoint.resource.clone();
        change.warnings.extend(warnings);
        match verdict {
            Verdict::Accepted(new) => change.new = new,
            Verdict::Unchecked => {
                change.is_checked = false;
                change.new = Request::new(manifest, old).estimate();
            }
            Verdict::Rejected(it) if it.code >= 500 && !it.is_malformed => {
                let message = format!("{}: {it}", change.title);
                return Err(with_reason(Reason::ServiceUnavailable, message));
            }
            Verdict::Rejected(it) => return Ok(change.rejected(it.message, it.is_malformed)),
        }
        change.describe(manifest);
        Ok(change)
    }

    fn rejected(self, reason: String, is_malformed: bool) -> Self {
        Self { action: Action::Rejected(reason), is_malformed, ..self }
    }

    /// Whether the object was written between reading it and the dry run, so that the differences
    /// may include that write.
    pub(super) fn has_concurrent_write(&self) -> bool {
        let old = self.old.as_ref().map(|it| Meta::new(it).resource_version());
        self.action == Action::Update && old != Some(Meta::new(&self.new).resource_version())
    }

    /// Sets the differences and the action.
    fn describe(&mut self, manifest: &Value) {
        self.differences = match &self.old {
            None => between(&json!({}), &without_identity(manifest)),
            Some(old) => {
                let mut new = content(&self.new);
                if self.resource == SERVICES {
                    hide_allocations(&mut new["spec"], [&old["spec"], &manifest["spec"]]);
                }
                between(&content(old), &new)
            }
        };
        if secrets::is_secret(manifest) {
            secrets::mask_differences(&mut self.differences);
        }
        self.action = match &self.old {
            None => Action::Create,
            Some(_) if self.differences.is_empty() => Action::Unchanged,
            Some(_) => Action::Update,
        };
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
        let differences = self.differences.iter().map(|difference| {
            let mut json = difference.to_json();
            if let Some(lines) = line_diff(difference) {
                json["lines"] = json!(lines);
            }
            json
        });
        json!({
            "object": self.title, "action": action, "reason": reason, "checked": self.is_checked,
            "differences": differences.collect::<Vec<_>>(), "warnings": self.warnings,
        })
    }
}

/// The fields of a new object's manifest, without those that identify the object.
fn without_identity(manifest: &Value) -> Value {
    let mut shown = content(manifest);
    remove_nulls(&mut shown);
    if let Some(metadata) = shown["metadata"].as_object_mut() {
        metadata.retain(|field, _| !IDENTITY_FIELDS.contains(&field.as_str()));
    }
    if let Some(fields) = shown.as_object_mut() {
        fields.retain(|name, value| match name.as_str() {
            "apiVersion" | "kind" => false,
            "metadata" => *value != json!({}),
            _ => true,
        });
    }
    shown
}

/// Replaces the addresses and node ports of a Service's spec that none of the `known` specs has. An
/// apply would allocate different ones.
fn hide_allocations(spec: &mut Value, known: [&Value; 2]) {
    for field in ["clusterIP", "clusterIPs", "healthCheckNodePort"] {
        if let Some(value) = spec.get_mut(field)
            && known.iter().all(|it| it[field] != *value)
        {
            *value = ALLOCATED.into();
        }
    }
    let known_ports = || known.iter().flat_map(|it| items(&it["ports"]));
    for port in spec.get_mut("ports").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(number) = port.get_mut("nodePort")
            && known_ports().all(|it| it["nodePort"] != *number)
        {
            *number = ALLOCATED.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_a_dry_run_allocates_are_not_promised() {
        let old = json!({"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30001}]});
        let file = json!({"ports": [{}, {"nodePort": 30002}, {}]});
        let spec = |last: Value| json!({"clusterIP": "10.0.0.1", "ports": [{"nodePort": 30001}, {"nodePort": 30002}, {"nodePort": last}]});
        let mut new = spec(json!(30003));
        hide_allocations(&mut new, [&old, &file]);
        assert_eq!(new, spec(json!(ALLOCATED)));
    }
}
