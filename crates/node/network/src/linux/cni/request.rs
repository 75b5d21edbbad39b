//! Builds the input of each CNI plugin from the network's configuration.

use std::net::Ipv4Addr;
use std::path::Path;

use kontiki_apimachinery::quantity::memory_bytes;
use serde_json::{Map, Value, json};

use super::failed;
use crate::plugin::lists;
use crate::{HostPort, PodAttachment, Result};

/// The capability by which plugins ask containerd for a pod's annotations.
const ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";
/// The bits per second that Kubernetes accepts as a limit of bandwidth.
const BANDWIDTH_RANGE: std::ops::RangeInclusive<i128> = 1_000..=1_000_000_000_000_000;
/// The newest supported version of the specification, which is also the first with the command
/// `STATUS`.
const NEWEST: [u32; 3] = [1, 1, 0];

/// A configuration file as a list of plugins.
pub fn network(path: &Path) -> Result<Value> {
    let invalid = |reason: &dyn std::fmt::Display| failed(format!("{}: {reason}", path.display()));
    let network = lists::read(path).map_err(|error| invalid(&error))?;
    let mut network = if network["plugins"].is_array() {
        network
    } else {
        json!({
            "cniVersion": network["cniVersion"], "name": network["name"], "plugins": [network],
        })
    };
    if !plugins(&network).all(Value::is_object) {
        return Err(invalid(&"expected a JSON object for each plugin"));
    }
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

pub fn plugins(network: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    network["plugins"].as_array().into_iter().flatten()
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

/// The arguments of the capabilities that a list's plugins declare, other than `portMappings`.
pub fn capability_args(network: &Value, attachment: &PodAttachment) -> Result<Value> {
    let is_declared = |name: &str| plugins(network).any(|it| it["capabilities"][name] == true);
    let mut args = json!({});
    if is_declared(ANNOTATIONS) {
        args[ANNOTATIONS] = json!(attachment.annotations);
    }
    if is_declared("bandwidth") {
        for direction in ["ingress", "egress"] {
            let key = format!("kubernetes.io/{direction}-bandwidth");
            let Some(text) = attachment.annotations.get(&key) else { continue };
            let rate = memory_bytes(text).ok().filter(|rate| BANDWIDTH_RANGE.contains(rate));
            let rate =
                rate.ok_or_else(|| failed(format!("invalid {key} {text:?}: expected 1k to 1P")))?;
            args["bandwidth"][format!("{direction}Rate")] = json!(rate);
            // The plugin requires a burst. Like containerd, this does not limit it.
            args["bandwidth"][format!("{direction}Burst")] = json!(u32::MAX);
        }
    }
    Ok(args)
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
    let declared = capabilities.iter().filter_map(Value::as_object).flatten();
    let settings: Map<String, Value> = declared
        .filter(|(_, is_declared)| **is_declared == true)
        .map(|(name, _)| match name.as_str() {
            "portMappings" => (name.clone(), record["ports"].clone()),
            _ => (name.clone(), record["capabilityArgs"][name].clone()),
        })
        .filter(|(_, value)| !value.is_null())
        .collect();
    if !settings.is_empty() {
        input["runtimeConfig"] = settings.into();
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
