//! Makes the implicit values of a checked document explicit: defaults, the default network, implied
//! dependencies and names.

use serde_json::{Value, json};

use super::{paths, tree, values};

/// The defaults that an included project gets too, before its paths are resolved.
pub fn fill(document: &mut Value) {
    tree::update(document, "services.*.build", |build| tree::set_default(build, "context", "."));
    tree::update(document, "services.*.ports.*", |port| {
        tree::set_default(port, "protocol", "tcp");
        tree::set_default(port, "mode", "ingress");
    });
    tree::update(document, "services.*.secrets.*", |mount| {
        let target = format!("/run/secrets/{}", tree::text(&mount["source"]));
        tree::set_default(mount, "target", target);
    });
    for pattern in ["services.*.gpus.*", "services.*.deploy.resources.reservations.devices.*"] {
        tree::update(document, pattern, |request| {
            if request.get("device_ids").is_none() {
                tree::set_default(request, "count", "all");
            }
        });
    }
}

/// The defaults that apply to the whole project only.
pub fn complete(document: &mut Value, project: &str) {
    document["name"] = project.into();
    tree::update(document, "services.*", complete_service);
    // If no service uses the default network, it is dropped with the other unused ones.
    tree::set_default(document, "networks", json!({}));
    tree::set_default(&mut document["networks"], "default", Value::Null);
    for section in ["networks", "volumes", "secrets", "configs"] {
        for (key, resource) in
            document.get_mut(section).and_then(Value::as_object_mut).into_iter().flatten()
        {
            if resource["name"].is_null() {
                let is_external = values::flag(&resource["external"]) == Some(true);
                resource["name"] =
                    if is_external { key.clone() } else { format!("{project}_{key}") }.into();
            }
        }
    }
}

fn complete_service(service: &mut Value) {
    let has_own_network =
        service.get("network_mode").is_some() || service.get("provider").is_some();
    if !has_own_network && tree::fields(&service["networks"]).next().is_none() {
        service["networks"] = json!({"default": null});
    }
    if let Some(scale) = service.get("scale").cloned() {
        tree::update(service, "deploy", |deploy| {
            tree::set_default(deploy, "replicas", scale.clone())
        });
    }
    if service["pull_policy"] == "if_not_present" {
        service["pull_policy"] = "missing".into();
    }
    tree::update(service, "build", |build| {
        if build.get("dockerfile_inline").is_none() {
            tree::set_default(build, "dockerfile", "Dockerfile");
        }
    });
    tree::update(service, "volumes.*.target", |target| {
        *target = paths::clean_text(tree::text(target)).into()
    });
    if let Some(image) = service.get("image").cloned() {
        tree::update(service, "pre_start.*", |hook| {
            tree::set_default(hook, "image", image.clone())
        });
    }
    for (other, restart) in implied_dependencies(service) {
        tree::set_default(service, "depends_on", json!({}));
        let dependency =
            json!({"condition": "service_started", "required": true, "restart": restart});
        tree::set_default(&mut service["depends_on"], &other, dependency);
    }
}

/// The services that this one links to or shares something with, and whether it restarts with them.
fn implied_dependencies(service: &Value) -> Vec<(String, bool)> {
    let name = |entry: &str| entry.split(':').next().unwrap_or_default().to_owned();
    let links = tree::texts(&service["links"]).map(|link| (name(link), true));
    let namespaces = ["network_mode", "ipc", "pid", "uts"].into_iter().filter_map(|key| {
        Some((tree::text(&service[key]).strip_prefix("service:")?.to_owned(), true))
    });
    let volumes =
        tree::texts(&service["volumes_from"]).filter(|entry| !entry.starts_with("container:"));
    links.chain(namespaces).chain(volumes.map(|entry| (name(entry), false))).collect()
}
