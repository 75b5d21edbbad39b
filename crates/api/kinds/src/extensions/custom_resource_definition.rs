//! CustomResourceDefinition (upstream `apiextensions-apiserver/pkg/registry/customresourcedefinition`).
//!
//! `kontiki_scheme::custom` turns a definition into a served kind, and a controller sets its conditions.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::{AGE_DESCRIPTION, Meta, StatusMetadata, object_mut};
use kontiki_scheme::custom::naming;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource, copy_field};
use serde_json::{Value, json};

mod bounds;
mod conversion;
mod costs;
mod names;
mod schema;
mod validate;
mod versions;

use kontiki_scheme::custom::structural_validation::{text, versions_of};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "customresourcedefinition",
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    unconditional_update: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    columns: &[
        Column::NAME,
        Column::typed("Created At", "date", AGE_DESCRIPTION),
    ],
    has_generation: true,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        prepare_status,
        prepare_delete: naming::prepare_delete,
        validate: validate::validate,
        validate_status: validate::validate_status,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<CustomResourceDefinition>()
});

fn storage_version(definition: &Value) -> Option<&str> {
    let stored = versions_of(definition)
        .iter()
        .find(|version| version["storage"] == true);
    stored?["name"].as_str()
}

fn default(object: &mut Value) {
    let names = &mut object["spec"]["names"];
    if let Some(kind) = names["kind"].as_str().filter(|kind| !kind.is_empty()) {
        let (singular, list) = (kind.to_lowercase(), format!("{kind}List"));
        let names = object_mut(names);
        for (field, value) in [("singular", singular), ("listKind", list)] {
            let specified = names.get(field).and_then(Value::as_str);
            if specified.is_none_or(str::is_empty) {
                names.insert(field.to_owned(), value.into());
            }
        }
    }
    let spec = object_mut(&mut object["spec"]);
    let conversion = spec
        .entry("conversion")
        .or_insert_with(|| json!({"strategy": "None"}));
    if let Some(Value::Object(service)) = conversion.pointer_mut("/webhook/clientConfig/service") {
        service.entry("port").or_insert_with(|| 443.into());
    }
    if object["status"].is_object() {
        default_status(object);
    }
}

fn default_status(object: &mut Value) {
    let storage = storage_version(object).map(str::to_owned);
    let status = object_mut(&mut object["status"]);
    status
        .entry("acceptedNames")
        .or_insert_with(|| json!({"kind": "", "plural": ""}));
    status.entry("conditions").or_insert_with(|| json!([]));
    let stored = status.entry("storedVersions").or_insert_with(|| json!([]));
    if let (Value::Array(versions), Some(storage)) = (stored, storage)
        && versions.is_empty()
    {
        versions.push(storage.into());
    }
}

fn prepare_create(object: &mut Value) {
    object["status"] = json!({});
    default_status(object);
}

fn prepare_update(new: &mut Value, old: &Value) {
    // After this write, objects may be stored in the new storage version, so it joins `storedVersions`.
    copy_field(new, old, "status");
    let storage = storage_version(new).map(str::to_owned);
    if new["status"].is_object()
        && let (Some(storage), Value::Array(versions)) =
            (storage, &mut new["status"]["storedVersions"])
        && !versions.iter().any(|version| *version == *storage)
    {
        versions.push(storage.into());
    }
}

fn prepare_status(new: &mut Value, _: &Value) {
    if !new["status"].is_object() {
        new["status"] = json!({});
    }
    default_status(new);
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let created = Meta::new(object).creation_timestamp();
    vec![created.into()]
}

/// Joins the messages about an invalid name into one error, as upstream does.
fn joined_error(
    path: String,
    value: &str,
    messages: &[String],
    prefix: &str,
) -> Option<FieldError> {
    let detail = || format!("{prefix}{}", messages.join(","));
    (!messages.is_empty()).then(|| FieldError::invalid(path, value, detail()))
}

#[cfg(test)]
mod tests;
