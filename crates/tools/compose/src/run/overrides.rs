//! Applies the flags of `run` that change a service. They are written into the loaded file, so that
//! they are converted in the same way as its keys.

use std::path::PathBuf;

use anyhow::{Context, Result};
use kontiki_client::json::items;
use serde_json::{Map, Value, json};

use crate::load::{self, Loaded, Variables};
use crate::mapping::{Warnings, append};
use crate::networks::host_of;

#[derive(Debug, clap::Args)]
pub(super) struct Overrides {
    /// Replace the image's entry point
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Set a variable; repeatable
    #[arg(short, long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// Set the variables of a file; repeatable
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<PathBuf>,
    /// Set a label; repeatable
    #[arg(short, long, value_name = "NAME=VALUE")]
    label: Vec<String>,
    /// User to run as
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Directory to run in
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
    /// Mount a volume or a path; repeatable
    #[arg(short, long, value_name = "SOURCE:TARGET")]
    volume: Vec<String>,
    /// Publish a port; repeatable
    #[arg(short, long, value_name = "PORT:TARGET")]
    publish: Vec<String>,
    /// Publish the service's ports
    #[arg(short = 'P', long, conflicts_with = "publish")]
    pub service_ports: bool,
    /// Add a capability; repeatable
    #[arg(long, value_name = "NAME")]
    cap_add: Vec<String>,
    /// Drop a capability; repeatable
    #[arg(long, value_name = "NAME")]
    cap_drop: Vec<String>,
}

impl Overrides {
    /// The variables that the flags set. A name alone passes on its value in `outer`, if any.
    pub fn variables(&self, outer: &Variables, warnings: &Warnings) -> Result<Variables> {
        let mut variables = load::read_env_files(&self.env_from_file, outer, warnings)?;
        for entry in &self.env {
            let inherited = || Some((entry.as_str(), outer.get(entry)?.as_str()));
            if let Some((variable, value)) = entry.split_once('=').or_else(inherited) {
                variables.insert(variable.to_owned(), value.to_owned());
            }
        }
        Ok(variables)
    }

    /// The part of each `--volume` before the first colon, if that can be the key of a volume.
    pub fn volume_sources(&self) -> impl Iterator<Item = &str> {
        let sources = self.volume.iter().filter_map(|it| Some(it.split_once(':')?.0));
        sources.filter(|it| it.starts_with(|c: char| c.is_ascii_alphanumeric()))
    }

    /// The project in which the service `name` is the one-off container. It lacks the
    /// [`variables`](Self::variables).
    pub fn apply(
        &self,
        loaded: &Loaded,
        name: &str,
        command: &[String],
        warnings: &Warnings,
    ) -> Result<Loaded> {
        let mut changed = loaded.clone();
        let document = &mut changed.document;
        isolate(&mut document["services"], name, warnings);
        for text in &self.volume {
            let mount = mount(text, loaded, document).context("invalid --volume")?;
            append(&mut document["services"][name]["volumes"], mount);
        }
        let service = &mut document["services"][name];
        if let Some(entrypoint) = &self.entrypoint {
            service["entrypoint"] =
                load::split_command(entrypoint).context("invalid --entrypoint")?.0.into();
        }
        if self.entrypoint.is_some() || !command.is_empty() {
            service["command"] = command.into();
        }
        for (key, value) in [("user", &self.user), ("working_dir", &self.workdir)] {
            if let Some(value) = value {
                service[key] = value.as_str().into();
            }
        }
        for entry in &self.label {
            let pair = entry.split_once('=');
            let (key, value) =
                pair.with_context(|| format!("invalid --label {entry:?}: expected NAME=VALUE"))?;
            service["labels"][key] = value.into();
        }
        for (key, opposite, names) in
            [("cap_add", "cap_drop", &self.cap_add), ("cap_drop", "cap_add", &self.cap_drop)]
        {
            for name in names {
                let kept = items(&service[opposite]).iter().filter(|it| **it != **name).cloned();
                service[opposite] = kept.collect();
                append(&mut service[key], name.as_str().into());
            }
        }
        if !self.service_ports {
            let mut ports = Vec::new();
            for text in &self.publish {
                let parsed = load::parse_ports(text);
                ports.extend(parsed.with_context(|| format!("invalid --publish {text:?}"))?);
            }
            service["ports"] = ports.into();
        }
        Ok(changed)
    }
}

/// Makes a service run once, in a pod of its own.
fn isolate(services: &mut Value, name: &str, warnings: &Warnings) {
    if let Some(host) = host_of(&services[name]).map(str::to_owned) {
        warnings.push(format!(
            "services.{name}.network_mode: a one-off container is on the networks of {host}, but \
             does not share localhost with that service"
        ));
        for key in ["networks", "network_mode"] {
            let value = services[&host][key].clone();
            services[name][key] = value;
        }
    }
    for (other, service) in services.as_object_mut().into_iter().flatten() {
        if host_of(service).is_some_and(|host| other == name || host == name) {
            service["network_mode"] = Value::Null;
        }
    }
    let service = &mut services[name];
    if let Some(deploy) = service.get_mut("deploy").and_then(Value::as_object_mut) {
        deploy.retain(|key, _| {
            !["mode", "replicas", "restart_policy", "update_config"].contains(&key.as_str())
        });
    }
    service["restart"] = "no".into();
    service["container_name"] = Value::Null;
    service[crate::domains::KEY] = Value::Null;
    // With a scale of 2, the container is converted like one of several replicas: it gets its own
    // anonymous volumes, and the names of the service do not resolve to it.
    service["scale"] = 2.into();
}

/// Parses a mount, and declares its volume in `document`.
fn mount(text: &str, loaded: &Loaded, document: &mut Value) -> Result<Value> {
    let mut mount = load::parse_mount(text)?;
    let Some(source) = mount["source"].as_str().map(str::to_owned) else {
        return Ok(mount);
    };
    if mount["type"] == "bind" {
        let path = load::clean_path(&std::path::absolute(&source)?);
        mount["source"] = path.to_string_lossy().into();
        return Ok(mount);
    }
    // Docker's name for a volume of the project is `PROJECT_KEY`.
    let declared = || loaded.volumes.as_object().into_iter().flat_map(Map::iter);
    let found = declared().find(|(key, _)| **key == source);
    let (key, volume) = match found.or_else(|| declared().find(|(_, it)| it["name"] == *source)) {
        Some((key, volume)) => (key.clone(), volume.clone()),
        None => (source.clone(), json!({"name": source})),
    };
    document["volumes"][&key] = volume;
    mount["source"] = key.into();
    Ok(mount)
}
