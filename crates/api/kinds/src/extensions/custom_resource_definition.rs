//! CustomResourceDefinition (upstream
//! `apiextensions-apiserver/pkg/registry/customresourcedefinition`).
//!
//! `kontiki_scheme::custom` turns a definition into a served kind, and a controller sets its
//! conditions.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::text;
use kontiki_apimachinery::json::{child_mut, items_mut, list};
use kontiki_apimachinery::meta::{AGE_DESCRIPTION, Meta, StatusMetadata, object_mut};
use kontiki_scheme::custom::naming::{self, is_established};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource, copy_field};
use serde_json::{Value, json};

mod bounds;
mod conversion;
mod costs;
mod defaults;
mod lists;
mod names;
mod schema;
mod validate;
mod versions;
mod warnings;

use kontiki_scheme::custom::structural_validation::versions_of;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "customresourcedefinition",
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    unconditional_update: false,
    subresources: &[Subresource::Status],
    status_metadata: StatusMetadata::Unchanged,
    status_resets: &[&["spec"], &["metadata"]],
    columns: &[
        Column::NAME,
        Column::text("Scope", "Whether the objects are in namespaces"),
        Column::text("Versions", "The versions that are served"),
        Column::typed("Created At", "date", AGE_DESCRIPTION),
        Column::wide_text("Group", "The API group of the objects"),
        Column::wide_text("Kind", "The kind of the objects"),
        Column::wide_text("ShortNames", "The short names of the resource"),
        Column::boolean("Established", "Whether the resource is served").wide(),
    ],
    row_fields: &[
        "spec.group",
        "spec.names",
        "spec.scope",
        "spec.versions.name",
        "spec.versions.served",
        "spec.versions.storage",
        "status.conditions",
    ],
    has_generation: true,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        prepare_status,
        prepare_delete: naming::prepare_delete,
        validate: validate::validate,
        validate_status: |new, _| validate::validate_status(new),
        warnings: warnings::warnings,
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<CustomResourceDefinition>()
});

fn storage_version(definition: &Value) -> Option<&str> {
    let stored = versions_of(definition).iter().find(|version| version["storage"] == true);
    Some(text(&stored?["name"]))
}

fn default(object: &mut Value) {
    let names = &mut object["spec"]["names"];
    if let Some(kind) = names["kind"].as_str().filter(|kind| !kind.is_empty()) {
        let singular = kind.to_lowercase();
        let list = format!("{kind}List");
        let names = object_mut(names);
        for (field, value) in [("singular", singular), ("listKind", list)] {
            let specified = names.get(field).and_then(Value::as_str);
            if specified.is_none_or(str::is_empty) {
                names.insert(field.to_owned(), value.into());
            }
        }
    }
    let spec = object_mut(&mut object["spec"]);
    for version in items_mut(spec, "versions") {
        let subresources = version.get("subresources");
        let has_status = subresources.is_some_and(|all| all["status"].is_object());
        let root = child_mut(version, "schema").and_then(|it| it.get_mut("openAPIV3Schema"));
        if let Some(root) = root {
            schema::drop_empty_keywords(root, has_status);
        }
    }
    let conversion = spec.entry("conversion").or_insert_with(|| json!({"strategy": "None"}));
    if let Some(Value::Object(service)) = conversion.pointer_mut("/webhook/clientConfig/service") {
        service.entry("port").or_insert_with(|| 443.into());
    }
    let webhook = &conversion["webhook"];
    if webhook["clientConfig"].is_null() && list(webhook, "/conversionReviewVersions").is_empty() {
        object_mut(conversion).remove("webhook");
    }
    if object["status"].is_object() {
        default_status(object);
    }
}

fn default_status(object: &mut Value) {
    let storage = storage_version(object).map(str::to_owned);
    let status = object_mut(&mut object["status"]);
    status.entry("acceptedNames").or_insert_with(|| json!({"kind": "", "plural": ""}));
    status.entry("conditions").or_insert(Value::Null);
    let stored = status.entry("storedVersions").or_insert(Value::Null);
    if stored.as_array().is_none_or(Vec::is_empty)
        && let Some(storage) = storage
    {
        *stored = json!([storage]);
    }
}

fn prepare_create(object: &mut Value) {
    object["status"] = json!({});
    default_status(object);
}

fn prepare_update(new: &mut Value, old: &Value) {
    // After this write, objects may be stored in the new storage version, so it joins
    // `storedVersions`.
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
    let spec = &object["spec"];
    let mut versions: Vec<String> = (versions_of(object).iter())
        .filter(|version| version["served"] == true)
        .map(|version| {
            let mark = if version["storage"] == true { "(storage)" } else { "" };
            format!("{}{mark}", text(&version["name"]))
        })
        .collect();
    versions.sort();
    let short_names: Vec<&str> =
        list(spec, "/names/shortNames").iter().filter_map(Value::as_str).collect();
    vec![
        text(&spec["scope"]).into(),
        versions.join(",").into(),
        created.into(),
        text(&spec["group"]).into(),
        text(&spec["names"]["kind"]).into(),
        short_names.join(",").into(),
        is_established(object).into(),
    ]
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
