//! The input of plugins: the network's configuration, reduced to the part that each plugin needs.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::failed;
use crate::{HostPort, Result};

/// Names of configurations end so.
const ENDINGS: [&str; 3] = ["conflist", "conf", "json"];
/// The newest supported version of the specification, which is also the first with the command `STATUS`.
const NEWEST: [u32; 3] = [1, 1, 0];

/// The first configuration in a folder, as a list of plugins.
pub fn network(folder: &Path) -> Result<Value> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let is_config = |path: &PathBuf| {
        let ending = path.extension().and_then(|ending| ending.to_str());
        ending.is_some_and(|ending| ENDINGS.contains(&ending))
    };
    let mut found: Vec<PathBuf> = entries.map(|it| it.path()).filter(is_config).collect();
    found.sort();
    let path = found.first();
    let path = path.ok_or_else(|| failed(format!("no configuration in {}", folder.display())))?;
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
    // Of the versions that it is written for, the newest that is known here.
    let versions = network["cniVersions"].as_array().into_iter().flatten();
    let versions = versions.chain([&network["cniVersion"]]);
    let known = versions.filter(|it| numbers(it).is_some_and(|it| it <= NEWEST));
    let version = known.max_by_key(|it| numbers(it)).cloned();
    if let Some(version) = version {
        network["cniVersion"] = version;
    }
    Ok(network)
}

fn numbers(version: &Value) -> Option<[u32; 3]> {
    let parts = version.as_str()?.split('.');
    let parts: Option<Vec<u32>> = parts.map(|part| part.parse().ok()).collect();
    parts?.try_into().ok()
}

/// Whether plugins of a network can be asked for their `STATUS`.
pub fn has_status(network: &Value) -> bool {
    numbers(&network["cniVersion"]) >= Some(NEWEST)
}

/// A pod's ports of the node, as plugins know them.
pub fn ports(open: &[HostPort]) -> Value {
    let one = |port: &HostPort| {
        json!({
            "hostPort": port.port,
            "containerPort": port.pod_port,
            "protocol": port.protocol.word(),
            "hostIP": port.ip.map(|ip| ip.to_string()).unwrap_or_default(),
        })
    };
    open.iter().map(one).collect()
}

/// What a plugin is asked, given what is kept of the pod.
pub fn request(plugin: &Value, kept: &Value) -> Value {
    let mut asked = plugin.clone();
    for field in ["cniVersion", "name"] {
        asked[field] = kept["network"][field].clone();
    }
    if !kept["result"].is_null() {
        asked["prevResult"] = kept["result"].clone();
    }
    // A plugin only gets the runtime settings for which it declares a capability.
    let able = asked
        .as_object_mut()
        .and_then(|it| it.remove("capabilities"));
    if able.is_some_and(|able| able["portMappings"] == true) && kept["ports"].is_array() {
        asked["runtimeConfig"] = json!({"portMappings": kept["ports"]});
    }
    asked
}

/// The first IPv4 address of a result. Before version 0.3 there was only one.
pub fn address(result: &Value) -> Option<Ipv4Addr> {
    let all = result["ips"].as_array().into_iter().flatten();
    let all = all.map(|it| &it["address"]).chain([&result["ip4"]["ip"]]);
    let mut all = all.filter_map(|it| it.as_str()?.split('/').next()?.parse().ok());
    all.next()
}
