//! Discovery of aggregated API servers: their groups, and their resources as last fetched. The
//! resources of an unavailable server remain in the document and are marked as stale.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_apiserver::ApiServer;
use kontiki_apiserver::extensions::aggregation::{Delegation, OpenApiDocument};
use serde_json::{Value, json};

/// The groups that only aggregated servers provide, each with its versions, in order.
fn groups(api: &ApiServer) -> Vec<(String, Vec<Delegation>)> {
    let local = api.kinds();
    let mut groups: Vec<(String, Vec<Delegation>)> = Vec::new();
    for delegation in api.delegations() {
        if local.has_group(&delegation.group) {
            continue;
        }
        match groups.iter_mut().find(|(group, _)| *group == delegation.group) {
            Some((_, versions)) => versions.push(delegation),
            None => groups.push((delegation.group.clone(), vec![delegation])),
        }
    }
    groups
}

fn api_group(group: &str, versions: &[Delegation]) -> Value {
    let versions: Vec<Value> = versions
        .iter()
        .map(|delegation| json!({"groupVersion": format!("{group}/{}", delegation.version), "version": delegation.version}))
        .collect();
    json!({"name": group, "versions": versions, "preferredVersion": versions.first()})
}

/// The `APIGroup` document, if `path` is `/apis/GROUP` of an aggregated group.
pub fn group(api: &ApiServer, path: &str) -> Option<Value> {
    let name = path.strip_prefix("/apis/")?.trim_end_matches('/');
    let groups = groups(api);
    let (group, versions) = groups.iter().find(|(group, _)| group == name)?;
    let mut document = api_group(group, versions);
    document["kind"] = "APIGroup".into();
    document["apiVersion"] = "v1".into();
    Some(document)
}

/// The OpenAPI v3 document, if `path` names a group version of an aggregated server.
pub fn openapi_spec(api: &ApiServer, path: &str) -> Option<Arc<OpenApiDocument>> {
    let (group, version) = path.strip_prefix("/openapi/v3/apis/")?.split_once('/')?;
    api.openapi_documents()
        .into_iter()
        .find(|spec| spec.group == group && spec.version == version.trim_end_matches('/'))
}

/// Appends the aggregated groups to an `APIGroupList`.
pub fn extend_group_list(api: &ApiServer, mut document: Value) -> Value {
    if let Some(list) = document["groups"].as_array_mut() {
        list.extend(groups(api).iter().map(|(group, versions)| api_group(group, versions)));
    }
    document
}

/// Appends the aggregated groups to an `APIGroupDiscoveryList`. Returns `None` if there are none.
pub fn extend_discovery_list(api: &ApiServer, document: impl Fn() -> Value) -> Option<Value> {
    let groups = groups(api);
    if groups.is_empty() {
        return None;
    }
    let mut document = document();
    if let Some(items) = document["items"].as_array_mut() {
        items.extend(groups.iter().map(|(group, versions)| item(api, group, versions)));
    }
    Some(document)
}

fn item(api: &ApiServer, group: &str, versions: &[Delegation]) -> Value {
    let versions = versions.iter().map(|delegation| {
        let list = api.resource_list(delegation);
        let is_current = delegation.is_available && list.is_some();
        let resources = list.map(|list| resources(group, &delegation.version, &list));
        json!({
            "version": delegation.version,
            "resources": resources.unwrap_or_default(),
            "freshness": if is_current { "Current" } else { "Stale" },
        })
    });
    let versions: Vec<Value> = versions.collect();
    json!({"metadata": {"name": group, "creationTimestamp": null}, "versions": versions})
}

/// Converts an `APIResourceList` into `APIResourceDiscovery` entries.
fn resources(group: &str, version: &str, list: &Value) -> Vec<Value> {
    let all = list["resources"].as_array().map(Vec::as_slice).unwrap_or_default();
    let kind_of = |resource: &Value| {
        let field = |name: &str| resource[name].as_str().filter(|value| !value.is_empty());
        let group = field("group").unwrap_or(group);
        let version = field("version").unwrap_or(version);
        json!({"group": group, "version": version, "kind": resource["kind"]})
    };
    let scope_of = |resource: &Value| {
        if resource["namespaced"] == true { "Namespaced" } else { "Cluster" }
    };
    let mut entries: Vec<Value> = Vec::new();
    let mut positions = HashMap::new();
    let mut subresources = Vec::new();
    for resource in all {
        let name = resource["name"].as_str().unwrap_or_default();
        if let Some(names) = name.split_once('/') {
            subresources.push((names, resource));
            continue;
        }
        let mut entry = json!({
            "resource": name,
            "responseKind": kind_of(resource),
            "scope": scope_of(resource),
            "singularResource": resource["singularName"].as_str().unwrap_or_default(),
            "verbs": resource["verbs"],
        });
        for field in ["shortNames", "categories"] {
            if !resource[field].is_null() {
                entry[field] = resource[field].clone();
            }
        }
        positions.insert(name, entries.len());
        entries.push(entry);
    }
    for ((parent, name), resource) in subresources {
        // The custom metrics API only has subresources, such as `pods/http_requests`. A parent
        // entry is made up for them, which clients recognize by its empty kind.
        let position = *positions.entry(parent).or_insert_with(|| {
            entries.push(json!({
                "resource": parent,
                "responseKind": {"group": "", "version": "", "kind": ""},
                "scope": scope_of(resource),
                "singularResource": "",
                "verbs": [],
            }));
            entries.len() - 1
        });
        let entry = json!({
            "subresource": name, "responseKind": kind_of(resource), "verbs": resource["verbs"],
        });
        match &mut entries[position]["subresources"] {
            Value::Array(list) => list.push(entry),
            absent => *absent = json!([entry]),
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subresource_may_precede_or_lack_its_parent() {
        let names = ["widgets/status", "widgets", "pods/http_requests"];
        let list = json!({"resources": names.map(|name| json!({"name": name, "kind": "K"}))});
        let entries = resources("example.com", "v1", &list);
        let summary = |entry: &Value| {
            let subresource = &entry["subresources"][0]["subresource"];
            json!([entry["resource"], entry["responseKind"]["kind"], subresource])
        };
        assert_eq!(
            entries.iter().map(summary).collect::<Vec<_>>(),
            [json!(["widgets", "K", "status"]), json!(["pods", "", "http_requests"])]
        );
    }
}
