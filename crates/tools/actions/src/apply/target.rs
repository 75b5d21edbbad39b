//! Finds the namespace and the URLs of each manifest. The kind of a manifest may be defined by an
//! earlier manifest of the same apply.

use std::collections::HashMap;

use anyhow::Result;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::ResourceId;
use kontiki_client::definition::Definition;
use kontiki_client::json::text;
use kontiki_client::manifests::Index;
use kontiki_client::objects::ObjectClient;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use super::messages;

/// The characters that are escaped in a URL. The names of roles may contain spaces and question
/// marks.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b':');

/// One object to apply.
pub(crate) struct Target {
    /// The manifest, which has a namespace if and only if its kind is namespaced.
    pub manifest: Value,
    pub endpoint: Result<Endpoint, Malformed>,
    pub warnings: Vec<String>,
}

/// Why no request can be made for a manifest.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Malformed(String);

#[derive(Clone)]
pub(crate) struct Endpoint {
    pub resource: ResourceId,
    pub collection: String,
    pub object: String,
    /// False if the kind, or this version of it, is only defined by an earlier manifest of the same
    /// apply.
    pub is_served: bool,
}

/// The properties of a kind that determine its URLs.
struct Names {
    plural: String,
    is_namespaced: bool,
    is_served: bool,
}

/// Finds the target of each manifest. `namespace` is for objects that do not specify one. An object
/// that occurs twice keeps its first position and its last content, because applying both manifests
/// would have that result.
pub(crate) fn resolve(objects: &ObjectClient, manifests: &[Value], namespace: &str) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    let mut positions = HashMap::new();
    for (position, manifest) in manifests.iter().enumerate() {
        let mut manifest = manifest.clone();
        let endpoint = names(objects, &manifest, manifests.split_at(position))
            .and_then(|names| locate(&mut manifest, &names, namespace));
        let mut target = Target { manifest, endpoint, warnings: Vec::new() };
        let identity =
            target.endpoint.as_ref().ok().map(|it| (it.resource.clone(), target.title()));
        let first = identity.map(|it| *positions.entry(it).or_insert(targets.len()));
        match first.and_then(|first| targets.get_mut(first)) {
            Some(earlier) if earlier.manifest == target.manifest => {}
            Some(earlier) => {
                let warning =
                    "the object occurs more than once, so only its last manifest is applied";
                target.warnings.push(warning.to_owned());
                *earlier = target;
            }
            None => targets.push(target),
        }
    }
    targets
}

fn names(
    objects: &ObjectClient,
    manifest: &Value,
    (earlier, later): (&[Value], &[Value]),
) -> Result<Names, Malformed> {
    if let Ok(resource) = objects.resource_of(manifest) {
        return Ok(Names {
            plural: resource.plural,
            is_namespaced: resource.is_namespaced,
            is_served: true,
        });
    }
    if let Some(definition) = earlier.iter().rev().find_map(|it| definition_of(it, manifest)) {
        return Ok(Names {
            plural: definition.names.plural,
            is_namespaced: definition.scope == "Namespaced",
            is_served: false,
        });
    }
    let version = text(&manifest["apiVersion"]);
    let kind = text(&manifest["kind"]);
    Err(Malformed(if later.iter().any(|it| defines(it, manifest)) {
        format!(
            "the CustomResourceDefinition of {kind} comes later in the manifests. Put it before \
             this object."
        )
    } else {
        messages::unknown_kind(objects.resources(), version, kind)
    }))
}

/// Whether `definition` is a CustomResourceDefinition that serves the kind and version of `object`.
pub(crate) fn defines(definition: &Value, object: &Value) -> bool {
    definition_of(definition, object).is_some()
}

/// The spec of `definition`, if it [`defines`] the kind of `object`.
fn definition_of(definition: &Value, object: &Value) -> Option<Definition> {
    if definition["kind"] != "CustomResourceDefinition" {
        return None;
    }
    let (group, version) = text(&object["apiVersion"]).split_once('/')?;
    // The server rejects a definition that cannot be decoded, so such a definition defines nothing.
    Definition::of(definition).ok().filter(|spec| {
        spec.group == group
            && object["kind"] == spec.names.kind
            && spec.versions.iter().any(|it| it.name == version && it.served)
    })
}

/// Sets or removes the namespace of a manifest, and returns its URLs.
fn locate(manifest: &mut Value, names: &Names, namespace: &str) -> Result<Endpoint, Malformed> {
    let metadata = &manifest["metadata"];
    if metadata["name"].is_null() && metadata["generateName"].is_string() {
        return Err(Malformed(
            "an object with generateName cannot be applied. Give it a name, or use `kubectl \
             create`."
                .into(),
        ));
    }
    let name = segment("metadata.name", &metadata["name"])?;
    let version = text(&manifest["apiVersion"]).to_owned();
    let (group, mut collection) = match version.split_once('/') {
        Some((group, version)) => (group, format!("/apis/{}/{}", escape(group), escape(version))),
        None => ("", format!("/api/{version}")),
    };
    let metadata = &mut manifest["metadata"];
    if names.is_namespaced {
        if metadata["namespace"].is_null() || metadata["namespace"] == "" {
            metadata["namespace"] = namespace.into();
        }
        collection += "/namespaces/";
        collection += &segment("metadata.namespace", &metadata["namespace"])?;
    } else if let Some(metadata) = metadata.as_object_mut() {
        metadata.remove("namespace");
    }
    let collection = format!("{collection}/{}", escape(&names.plural));
    Ok(Endpoint {
        resource: ResourceId::from_parts(group, &names.plural),
        object: format!("{collection}/{name}"),
        collection,
        is_served: names.is_served,
    })
}

/// Validates a name, and escapes it for use as a segment of a URL.
fn segment(field: &str, name: &Value) -> Result<String, Malformed> {
    let problem = match name {
        Value::Null => "is missing",
        Value::String(name) if name.is_empty() => "is missing",
        Value::String(name) if name.contains(['/', '%']) => "must not contain / or %",
        Value::String(name) if name == "." || name == ".." => "must not be . or ..",
        Value::String(name) => return Ok(escape(name)),
        _ => "must be a string. Put the value in quotes.",
    };
    Err(Malformed(format!("{field} {problem}")))
}

pub(crate) fn escape(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED).to_string()
}

impl Endpoint {
    /// The endpoint for creating `pod` in its namespace.
    pub fn for_pod(pod: &mut Value) -> Result<Self, Malformed> {
        let names = Names { plural: "pods".into(), is_namespaced: true, is_served: true };
        locate(pod, &names, "")
    }

    /// Sends new objects to another namespace.
    pub fn move_to(&mut self, namespace: &str) {
        if let [plural, _, root] = self.collection.rsplitn(3, '/').collect::<Vec<_>>()[..] {
            self.collection = format!("{root}/{namespace}/{plural}");
        }
    }
}

impl Target {
    /// Such as `Deployment default/web`.
    pub fn title(&self) -> String {
        let kind = text(&self.manifest["kind"]);
        let metadata = Meta::new(&self.manifest);
        match (metadata.namespace(), metadata.name()) {
            (_, "") => kind.to_owned(),
            ("", name) => format!("{kind} {name}"),
            (namespace, name) => format!("{kind} {namespace}/{name}"),
        }
    }

    /// Such as `deployments/web`.
    pub fn short_name(&self) -> String {
        let Ok(endpoint) = &self.endpoint else {
            return self.title();
        };
        let plural = endpoint.collection.rsplit('/').next().unwrap_or_default();
        format!("{plural}/{}", Meta::new(&self.manifest).name())
    }

    /// Reads the stored object before anything is applied. If the API version of the manifest is
    /// not served yet, the object is read in another version.
    pub async fn read(&self, objects: &ObjectClient) -> Result<Option<Value>> {
        match self.served_path(objects) {
            Some(path) => objects.get(&path).await,
            None => Ok(None),
        }
    }

    fn served_path(&self, objects: &ObjectClient) -> Option<String> {
        let endpoint = self.endpoint.as_ref().ok()?;
        if endpoint.is_served {
            return Some(endpoint.object.clone());
        }
        let (group, _) = text(&self.manifest["apiVersion"]).split_once('/')?;
        let other_version = objects.resources().iter().find(|it| {
            self.manifest["kind"] == it.kind && it.api_version.split('/').next() == Some(group)
        })?;
        let metadata = Meta::new(&self.manifest);
        Some(other_version.path(&escape(metadata.namespace()), &escape(metadata.name())))
    }

    /// Adds the manifest and the stored object to the index of a plan.
    pub fn add_to(&self, index: &mut Index, current: Option<&Value>) {
        index.add(&self.title(), Some(&self.manifest));
        index.add(&self.title(), current);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn located(metadata: Value, is_namespaced: bool) -> Result<(String, Value), Malformed> {
        let mut manifest = json!({"apiVersion": "a.io/v1", "metadata": metadata});
        let names = Names { plural: "roles".into(), is_namespaced, is_served: true };
        let endpoint = locate(&mut manifest, &names, "shop")?;
        Ok((endpoint.object, manifest["metadata"].take()))
    }

    #[test]
    fn names_stay_within_their_part_of_the_url() {
        let (path, metadata) = located(json!({"name": "a b?", "namespace": ""}), true).unwrap();
        assert_eq!(path, "/apis/a.io/v1/namespaces/shop/roles/a%20b%3F");
        assert_eq!(metadata["namespace"], "shop");
        let (path, metadata) = located(json!({"name": "a", "namespace": "b"}), false).unwrap();
        assert_eq!((&*path, metadata), ("/apis/a.io/v1/roles/a", json!({"name": "a"})));
        for (metadata, expected) in [
            (json!("text"), "name is missing"),
            (json!({"generateName": "a-"}), "kubectl create"),
            (json!({"name": "a/status"}), "must not contain"),
            (json!({"name": "a", "namespace": 2024}), "namespace must be a string"),
        ] {
            let error = located(metadata, true).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
