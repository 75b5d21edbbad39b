//! Builds and sends the request that applies one manifest. `plan` sends the same request as a dry
//! run.

use anyhow::Result;
use kontiki_apimachinery::json::{merge_patch, remove_nulls};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::schema::Schema;
use kontiki_client::json::text;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use serde_json::{Map, Value};

use super::messages::Rejection;
use super::target::Endpoint;
use super::{last_applied, three_way};

const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";

pub(crate) struct Request<'a> {
    manifest: &'a Value,
    current: Option<&'a Value>,
    /// The new object, or the patch of `current`.
    body: Value,
    warnings: Vec<String>,
}

pub(crate) struct Answer {
    /// The object as it is stored afterwards.
    pub result: Result<Value, Rejection>,
    pub warnings: Vec<String>,
}

/// The schema of an object of a built-in kind.
pub(super) fn schema_of(object: &Value) -> Option<&'static Schema> {
    let kind = kontiki_kinds::by_gvk(text(&object["apiVersion"]), text(&object["kind"]));
    kind?.built_in_schema()
}

impl<'a> Request<'a> {
    /// The `metadata` of `manifest` must be an object, as that of a target with an endpoint is.
    pub fn new(manifest: &'a Value, current: Option<&'a Value>) -> Self {
        let schema = schema_of(manifest);
        let mut body = last_applied::annotate(manifest, current.unwrap_or(&Value::Null), schema);
        let mut warnings = Vec::new();
        if last_applied::stored(&body) == Some("") {
            warnings.push(
                "the manifest is too large to be recorded in an annotation. Fields that you \
                 remove from the file later will stay in the object."
                    .into(),
            );
        }
        if let Some(current) = current {
            let original = last_applied::original(current, schema);
            warnings.extend(apply_warnings(&original, manifest, current));
            body = three_way::patch(&original, &body, current, schema).into();
        } else {
            // A null removes a field in a patch, so a new object does not get it either.
            remove_nulls(&mut body);
            if let Some(metadata) = body["metadata"].as_object_mut() {
                metadata.remove("resourceVersion");
            }
        }
        Self { manifest, current, body, warnings }
    }

    /// Makes the request fail with a conflict if the object changes before it arrives.
    pub fn require_current_version(&mut self) {
        if !self.is_empty()
            && !self.is_outdated()
            && let Some(current) = self.current
        {
            self.body["metadata"]["resourceVersion"] = Meta::new(current).resource_version().into();
        }
    }

    /// Whether the manifest has a `resourceVersion` or `uid` that differs from the stored object,
    /// as an old export does. Every attempt to apply it then conflicts.
    pub fn is_outdated(&self) -> bool {
        let named = Meta::new(self.manifest);
        let differs = |named: &str, current: &str| !named.is_empty() && named != current;
        self.current.map(Meta::new).is_some_and(|current| {
            differs(named.resource_version(), current.resource_version())
                || differs(named.uid(), current.uid())
        })
    }

    fn is_empty(&self) -> bool {
        self.body.as_object().is_some_and(Map::is_empty)
    }

    /// Estimates the result when a dry run is not possible yet: a new object with its defaults, or
    /// a patched custom resource.
    pub fn estimate(self) -> Value {
        let kind =
            kontiki_kinds::by_gvk(text(&self.manifest["apiVersion"]), text(&self.manifest["kind"]));
        let Some(mut object) = self.current.cloned() else {
            let mut object = self.body;
            if let Some(kind) = kind.filter(|kind| kind.prune(&mut object).is_ok()) {
                kind.default(&mut object);
            }
            return object;
        };
        merge_patch(&mut object, &self.body);
        object
    }

    /// Fails only if the server does not answer.
    pub async fn send(
        &self,
        objects: &ObjectClient,
        to: &Endpoint,
        is_dry_run: bool,
    ) -> Result<Answer> {
        let mut warnings = self.warnings.clone();
        let dry_run = if is_dry_run { "&dryRun=All" } else { "" };
        let query = format!("?fieldManager={}&fieldValidation=Strict{dry_run}", objects.manager);
        let response = match self.current {
            None => {
                objects.send("POST", &(to.collection.clone() + &query), Some(&self.body)).await?
            }
            Some(current) if self.is_empty() => {
                let result = Ok(current.clone());
                return Ok(Answer { result, warnings });
            }
            Some(_) => {
                let type_ = schema_of(self.manifest).map_or(MERGE_PATCH, |_| STRATEGIC_MERGE_PATCH);
                objects.patch(&(to.object.clone() + &query), type_, &self.body).await?
            }
        };
        warnings.extend(response.warnings.iter().map(|it| self.mask(it.clone())));
        let result = response.json().map_err(|error| {
            let mut rejection = Rejection::new(response.code, &error.to_string(), self.manifest)
                .with_details(&response.body);
            rejection.message = self.mask(rejection.message);
            if self.is_outdated() {
                rejection.message +=
                    ". Remove metadata.resourceVersion and metadata.uid from the file.";
            }
            rejection
        });
        Ok(Answer { result, warnings })
    }

    /// Hides the new and the stored values of a Secret, which validation and webhooks may quote.
    fn mask(&self, message: String) -> String {
        let sources = self.current.into_iter().chain([self.manifest]);
        sources.filter(|it| secrets::is_secret(it)).fold(message, secrets::mask_text)
    }
}

/// Warnings for the cases in which an apply, like kubectl's, does less than the manifest suggests.
fn apply_warnings(original: &Value, manifest: &Value, current: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    if original.is_null() {
        warnings.push(
            "this object was not created with `apply`, so fields that are missing from your file \
             are kept this time. Fields that you remove from the file later will be deleted."
                .into(),
        );
    }
    if Meta::new(current).is_deleting() {
        warnings.push("the object is being deleted".into());
    }
    let earlier =
        if secrets::is_secret(manifest) { original["stringData"].as_object() } else { None };
    for key in earlier.into_iter().flat_map(Map::keys) {
        let is_named = manifest["stringData"].get(key).or(manifest["data"].get(key)).is_some();
        if !is_named && current["data"].get(key).is_some() {
            warnings.push(format!(
                "the key {key:?} is no longer in stringData, but stays in the Secret. To remove \
                 the key, set it to null under data."
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn key_that_stays_in_a_secret_gets_a_warning() {
        let secret = |keys: Value| json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "stringData": keys});
        let mut current = Request::new(&secret(json!({"a": "1", "b": "2"})), None).body;
        current["data"] = json!({"a": "MQ==", "b": "Mg=="});
        let warnings = Request::new(&secret(json!({"a": "1"})), Some(&current)).warnings;
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("the key \"b\" is no longer"));
    }
}
