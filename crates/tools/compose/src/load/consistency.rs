//! Checks the consistency of a project. Refuses keys that contradict each other and references to
//! undefined entries, and drops the top-level entries that no service uses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

use super::tree::{self, fields, items, text};
use super::values;

/// The keys of a service that say the same as one under `deploy.resources`.
const RESOURCE_KEYS: [(&str, &str, &str); 4] = [
    ("cpus", "limits", "cpus"),
    ("mem_limit", "limits", "memory"),
    ("mem_reservation", "reservations", "memory"),
    ("pids_limit", "limits", "pids"),
];

/// Checks what can be checked within single entries, whether or not their profile is active.
pub fn check_entries(document: &mut Value) -> Result<()> {
    tree::visit(document, "volumes.*", |volume| {
        let is_allowed = |key: &str| key == "name" || key == "external" || key.starts_with("x-");
        match fields(volume).find(|(key, _)| !is_allowed(key)) {
            Some((key, _)) if values::flag(&volume["external"]) == Some(true) => {
                bail!("an external volume cannot have {key}, because it exists already")
            }
            _ => Ok(()),
        }
    })?;
    tree::visit(document, "configs.*", |config| {
        check_source(config, &["file", "environment", "content"])
    })?;
    tree::visit(document, "secrets.*", |secret| check_source(secret, &["file", "environment"]))?;
    tree::visit(document, "services.*.ports.*.host_ip", |address| {
        text(address).parse::<IpAddr>().ok().map(drop).context("expected an IP address")
    })?;
    tree::visit(document, "services.*.volumes.*", |mount| {
        if mount["type"] == "bind" && mount.get("source").is_none() {
            bail!("a bind mount needs a source");
        }
        Ok(())
    })?;
    for pattern in ["services.*.gpus.*", "services.*.deploy.resources.reservations.devices.*"] {
        tree::visit(document, pattern, |request| exclusive(request, "count", "device_ids"))?;
    }
    Ok(())
}

fn check_source(source: &Value, keys: &[&str]) -> Result<()> {
    match keys.iter().filter(|key| source.get(key).is_some()).count() {
        0 if source.get("external").is_some() || source.get("driver").is_some() => Ok(()),
        1 => Ok(()),
        _ => bail!("expected exactly one of {}", keys.join(", ")),
    }
}

fn exclusive(value: &Value, first: &str, second: &str) -> Result<()> {
    if value.get(first).is_some() && value.get(second).is_some() {
        bail!("{first} and {second} exclude each other");
    }
    Ok(())
}

/// Checks the enabled services of a converted document.
pub fn check_project(document: &Value, disabled: &Map<String, Value>) -> Result<()> {
    let mut containers = BTreeMap::new();
    for (name, service) in fields(&document["services"]) {
        let path = || tree::join("services", name);
        check_service(service).with_context(path)?;
        check_references(service, document, disabled).with_context(path)?;
        if let Some(other) =
            service["container_name"].as_str().and_then(|it| containers.insert(it, name))
        {
            bail!("{}: the service {other} has the same container_name", path());
        }
    }
    for (name, secret) in fields(&document["secrets"]) {
        if ["external", "file", "environment"].iter().all(|key| secret.get(key).is_none()) {
            bail!("secrets.{name}: expected file, environment or external");
        }
    }
    check_cycles(&document["services"])
}

fn check_service(service: &Value) -> Result<()> {
    if ["image", "build", "provider"].iter().all(|key| service.get(key).is_none()) {
        bail!("expected image or build");
    }
    exclusive(&service["build"], "dockerfile", "dockerfile_inline")?;
    exclusive(service, "network_mode", "networks")?;
    if let (Some(platform), Some(platforms)) =
        (service.get("platform"), service["build"]["platforms"].as_array())
        && !platforms.contains(platform)
    {
        bail!("build.platforms must include the platform {platform}");
    }
    if !matches!(
        service["healthcheck"]["test"][0].as_str(),
        None | Some("CMD" | "CMD-SHELL" | "NONE")
    ) {
        bail!("healthcheck.test must start with CMD, CMD-SHELL or NONE");
    }
    let scale = service["scale"].as_i64();
    let replicas = service["deploy"]["replicas"].as_i64();
    if scale.zip(replicas).is_some_and(|(scale, replicas)| scale != replicas) {
        bail!("scale and deploy.replicas differ");
    }
    if scale.or(replicas) > Some(1) && service.get("container_name").is_some() {
        bail!("several replicas cannot share one container_name");
    }
    for (key, kind, resource) in RESOURCE_KEYS {
        if service
            .get(key)
            .zip(service["deploy"]["resources"].get(kind))
            .is_some_and(|(own, all)| *own != all[resource])
        {
            bail!("{key} and deploy.resources.{kind}.{resource} differ");
        }
    }
    let needs_target = |watch: &Value| text(&watch["action"]).starts_with("sync");
    if items(&service["develop"]["watch"])
        .iter()
        .any(|watch| needs_target(watch) && watch.get("target").is_none())
    {
        bail!("develop.watch: the action sync needs a target");
    }
    let mut targets = BTreeSet::new();
    let tmpfs = tree::texts(&service["tmpfs"]).filter_map(|entry| entry.split(':').next());
    match tmpfs
        .chain(items(&service["volumes"]).iter().map(|mount| text(&mount["target"])))
        .find(|it| !targets.insert(*it))
    {
        Some(target) => bail!("{target:?} is mounted twice"),
        None => Ok(()),
    }
}

/// The top-level entries that a service uses, by section.
fn references(service: &Value) -> [(&'static str, Vec<&str>); 5] {
    fn source(mount: &Value) -> &str {
        text(&mount["source"])
    }
    let keys = |section: &str| fields(&service[section]).map(|(key, _)| key.as_str()).collect();
    let volumes = items(&service["volumes"]).iter().filter(|mount| mount["type"] == "volume");
    let secrets = items(&service["secrets"]).iter().chain(items(&service["build"]["secrets"]));
    [
        ("networks", keys("networks")),
        ("models", keys("models")),
        ("volumes", volumes.map(source).filter(|name| !name.is_empty()).collect()),
        ("secrets", secrets.map(source).collect()),
        ("configs", items(&service["configs"]).iter().map(source).collect()),
    ]
}

fn check_references(
    service: &Value,
    document: &Value,
    disabled: &Map<String, Value>,
) -> Result<()> {
    for (section, names) in references(service) {
        if let Some(name) = names.iter().find(|name| document[section].get(name).is_none()) {
            bail!("{name:?} is not defined in the top-level {section}");
        }
    }
    let services = &document["services"];
    for (other, dependency) in
        fields(&service["depends_on"]).filter(|(other, _)| services.get(other).is_none())
    {
        match disabled.get(other) {
            None => bail!("depends_on: there is no service {other:?}"),
            Some(_) if dependency["required"] == false => {}
            Some(found) => bail!(
                "depends_on: the service {other} is not enabled. Add --profile {}.",
                found["profiles"][0]
            ),
        }
    }
    let contexts = fields(&service["build"]["additional_contexts"]);
    for other in contexts.filter_map(|(_, context)| text(context).strip_prefix("service:")) {
        if services[other].get("build").is_none() {
            bail!("build.additional_contexts: there is no service {other:?} with a build");
        }
    }
    Ok(())
}

/// Searches depth first with a stack of its own, because a chain of dependencies can be of any
/// length.
fn check_cycles(services: &Value) -> Result<()> {
    let dependencies =
        |name: &str| fields(&services[name]["depends_on"]).map(|(other, _)| other.as_str());
    let mut started = BTreeSet::new();
    let mut finished = BTreeSet::new();
    for (root, _) in fields(services) {
        started.insert(root.as_str());
        let mut stack = vec![(root.as_str(), dependencies(root))];
        while let Some((name, others)) = stack.last_mut() {
            match others.find(|other| !finished.contains(other)) {
                Some(other) if started.insert(other) => stack.push((other, dependencies(other))),
                Some(other) => {
                    let cycle: Vec<&str> = stack
                        .iter()
                        .map(|(name, _)| *name)
                        .skip_while(|name| *name != other)
                        .collect();
                    bail!("depends_on has a cycle: {} -> {other}", cycle.join(" -> "));
                }
                None => {
                    finished.insert(*name);
                    stack.pop();
                }
            }
        }
    }
    Ok(())
}

/// Drops the networks, volumes, secrets, configs and models that no enabled service uses, which
/// Compose does not create.
pub fn drop_unused(document: &mut Value) {
    let mut used: BTreeMap<&str, BTreeSet<String>> =
        references(&Value::Null).map(|(section, _)| (section, BTreeSet::new())).into();
    for (section, names) in
        fields(&document["services"]).flat_map(|(_, service)| references(service))
    {
        used.entry(section).or_default().extend(names.into_iter().map(str::to_owned));
    }
    for (section, names) in used {
        let mut entries = tree::into_fields(tree::take(document, section).unwrap_or_default());
        entries.retain(|name, _| names.contains(name));
        if !entries.is_empty() {
            document[section] = Value::Object(entries);
        }
    }
}
