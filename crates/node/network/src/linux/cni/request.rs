//! The input of plugins: the network's configuration, reduced to the part that each plugin needs.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::failed;
use crate::{HostPort, Result};

const EXTENSIONS: [&str; 3] = ["conflist", "conf", "json"];
/// The newest supported version of the specification, which is also the first with the command
/// `STATUS`.
const NEWEST: [u32; 3] = [1, 1, 0];

/// The first configuration in a directory, as a list of plugins.
pub fn network(dir: &Path) -> Result<Value> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let is_config = |path: &PathBuf| {
        let extension = path.extension().and_then(|extension| extension.to_str());
        extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
    };
    let mut found: Vec<PathBuf> = entries.map(|it| it.path()).filter(is_config).collect();
    found.sort();
    let path =
        found.first().ok_or_else(|| failed(format!("no configuration in {}", dir.display())))?;
    let text = fs::read(path).map_err(failed)?;
    let network: Value = serde_json::from_slice(&text)
        .map_err(|error| failed(format!("{}: {error}", path.display())))?;
    let mut network = if network["plugins"].is_array() {
        network
    } else {
        json!({
            "cniVersion": network["cniVersion"], "name": network["name"], "plugins": [network],
        })
    };
    // Use the newest version that both the configuration and this client support.
    let versions =
        network["cniVersions"].as_array().into_iter().flatten().chain([&network["cniVersion"]]);
    let known = versions.filter(|it| numbers(it).is_some_and(|it| it <= NEWEST));
    let version = known.max_by_key(|it| numbers(it)).cloned();
    if let Some(version) = version {
        network["cniVersion"] = version;
    }
    Ok(network)
}

fn numbers(version: &Value) -> Option<[u32; 3]> {
    let parts: Option<Vec<u32>> =
        version.as_str()?.split('.').map(|part| part.parse().ok()).collect();
    parts?.try_into().ok()
}

pub fn has_status(network: &Value) -> bool {
    numbers(&network["cniVersion"]) >= Some(NEWEST)
}

/// A pod's host ports as `portMappings`.
pub fn ports(open: &[HostPort]) -> Value {
    let one = |port: &HostPort| {
        json!({
            "hostPort": port.port,
            "containerPort": port.pod_port,
            "protocol": port.protocol.as_str(),
            "hostIP": port.ip.map(|ip| ip.to_string()).unwrap_or_default(),
        })
    };
    open.iter().map(one).collect()
}

/// The standard input of a plugin, built from the pod's record.
pub fn request(plugin: &Value, record: &Value) -> Value {
    let mut input = plugin.clone();
    for field in ["cniVersion", "name"] {
        input[field] = record["network"][field].clone();
    }
    if !record["result"].is_null() {
        input["prevResult"] = record["result"].clone();
    }
    // A plugin only gets the runtime settings for which it declares a capability.
    let capabilities = input.as_object_mut().and_then(|it| it.remove("capabilities"));
    if capabilities.is_some_and(|capabilities| capabilities["portMappings"] == true)
        && record["ports"].is_array()
    {
        input["runtimeConfig"] = json!({"portMappings": record["ports"]});
    }
    input
}

/// The first IPv4 address of a result. Before version 0.3 there was only one.
pub fn address(result: &Value) -> Option<Ipv4Addr> {
    let mut all = result["ips"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|it| &it["address"])
        .chain([&result["ip4"]["ip"]])
        .filter_map(|it| it.as_str()?.split('/').next()?.parse().ok());
    all.next()
}
