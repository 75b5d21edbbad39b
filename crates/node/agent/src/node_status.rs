//! The Node object that this agent registers, and the changes of its status.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::time::Duration;

use bytes::Bytes;
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_apimachinery::time::rfc3339;
use kontiki_routes::NODE_CONDITION;
use kontiki_runtime::{Image, Info};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::config::{AgentConfig, Capacity};
use crate::ingress::Serving;
use crate::node::Node;
use crate::{machine, pressure};

/// How often health is looked at.
const PERIOD: Duration = Duration::from_secs(10);
/// If the engine takes longer to answer, it counts as down. This is well below the time after which the control plane considers
/// a silent node lost, since nothing is reported before the engine has answered.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);
/// Images are listed only at every sixth check, because they seldom change.
const IMAGES_EVERY: u64 = 6;
/// The maximum number of reported images (kubelet's `nodeStatusMaxImages`).
const IMAGES: usize = 50;
/// The maximum number of reported names for an image (kubelet's `maxNamesPerImageInNodeStatus`).
const IMAGE_NAMES: usize = 5;

/// The state of the node. A new status is only sent when this changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// Why the node is not ready; `None` when it is.
    pub not_ready: Option<String>,
    /// Little memory left.
    pub memory_pressure: bool,
    /// Little disk left.
    pub disk_pressure: bool,
    /// The engine.
    pub info: Info,
    /// The images that it has, the largest first.
    pub images: Vec<Image>,
    /// Attached volumes that pods use.
    pub volumes_in_use: BTreeSet<String>,
    /// Whether requests of Ingresses are taken; `None` where they never are.
    pub ingress: Option<Serving>,
    /// The node's address in IPv6, once the cluster has said that it has both families.
    pub second_ip: Option<Ipv6Addr>,
}

/// Looks at the machine and the engine.
pub async fn health(node: &Node, last: Info, images: Option<Vec<Image>>) -> Health {
    let is_halting = *node.is_halting.borrow();
    let down = |why: String| (last, Some(format!("container runtime is down: {why}")));
    let (info, not_ready) = match timeout(ENGINE_TIMEOUT, node.runtime.info()).await {
        Ok(Ok(info)) if is_halting => (info, Some("node is shutting down".to_owned())),
        Ok(Ok(info)) => (info, node.network_trouble.borrow().clone()),
        Ok(Err(error)) => down(error.to_string()),
        Err(_) => down("it does not answer".to_owned()),
    };
    node.pressure.engine_is_at(&info.root_dir);
    let images = match images {
        Some(images) => images,
        None => {
            let listed = timeout(ENGINE_TIMEOUT, node.runtime.images()).await;
            largest(listed.ok().and_then(Result::ok).unwrap_or_default())
        }
    };
    let (memory_pressure, disk_pressure) = pressure::check(node);
    Health {
        not_ready,
        memory_pressure,
        disk_pressure,
        info,
        images,
        volumes_in_use: if node.writes_files {
            node.csi.in_use(node)
        } else {
            BTreeSet::new()
        },
        ingress: node.ingress.serving(),
        second_ip: node.second_ip(),
    }
}

fn largest(mut images: Vec<Image>) -> Vec<Image> {
    images.retain(|image| !image.tags.is_empty() || !image.digests.is_empty());
    images.sort_by(|a, b| (b.size_bytes, &a.id).cmp(&(a.size_bytes, &b.id)));
    images.truncate(IMAGES);
    images
}

/// Checks the node periodically and reports changes.
pub async fn watch(config: AgentConfig, node: std::sync::Arc<Node>, mut last: Health) {
    // The first status was sent before the agent knew that the cluster uses IPv6 too.
    if last.second_ip != node.second_ip() {
        last.second_ip = node.second_ip();
        report(&config, &node, &last);
    }
    let mut halting = node.is_halting.subscribe();
    let mut network = node.network_trouble.subscribe();
    for n_looks in 1_u64.. {
        tokio::select! {
            () = tokio::time::sleep(PERIOD) => {}
            () = node.ingress.reported.notified() => {}
            () = node.csi.changed.notified() => {}
            Ok(()) = halting.changed() => {}
            Ok(()) = network.changed() => {}
        }
        let images = (!n_looks.is_multiple_of(IMAGES_EVERY)).then(|| last.images.clone());
        let now = health(&node, last.info.clone(), images).await;
        if now != last {
            if let Some(reason) = &now.not_ready {
                tracing::warn!(reason, "node is not ready");
            }
            report(&config, &node, &now);
            last = now;
        }
    }
}

fn report(config: &AgentConfig, node: &Node, health: &Health) {
    let status = status(config, node, health, node.now_ms());
    node.outbox.put_node(Bytes::from(status.to_string()));
}

/// The whole Node object.
pub fn object(config: &AgentConfig, node: &Node, health: &Health, now_ms: u64) -> Value {
    let mut labels = serde_json::Map::new();
    for (name, value) in [
        ("kubernetes.io/hostname", node.name.as_str()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", machine::architecture()),
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", machine::architecture()),
    ] {
        labels.insert(name.to_owned(), value.into());
    }
    for (name, value) in &config.labels {
        labels.insert(name.clone(), value.clone().into());
    }
    json!({
        "apiVersion": "v1",
        "kind": "Node",
        "metadata": { "name": node.name, "labels": labels },
        "spec": {},
        "status": status(config, node, health, now_ms),
    })
}

/// Its status.
pub fn status(config: &AgentConfig, node: &Node, health: &Health, now_ms: u64) -> Value {
    let hollow = !node.writes_files;
    let mut addresses = vec![json!({ "type": "InternalIP", "address": node.ip.to_string() })];
    let second = health.second_ip.map(|ip| ip.to_string());
    addresses.extend(second.map(|ip| json!({ "type": "InternalIP", "address": ip })));
    addresses.push(json!({ "type": "Hostname", "address": node.name }));
    let or = |text: &str, other: &str| {
        if text.is_empty() {
            other.to_owned()
        } else {
            text.to_owned()
        }
    };
    json!({
        "capacity": resources(&node.capacity),
        "allocatable": resources(&node.allocatable),
        "addresses": addresses,
        "nodeInfo": {
            "architecture": machine::architecture(),
            "bootID": machine::boot_id(),
            "containerRuntimeVersion": health.info.version,
            "kernelVersion": or(&health.info.kernel_version, "unknown"),
            "kubeProxyVersion": "",
            "kubeletVersion": format!("v1.35.0-kontiki.{}", config.version),
            "machineID": if hollow { node.name.clone() } else { machine::machine_id() },
            "operatingSystem": "linux",
            "osImage": or(&health.info.os_image, "Linux"),
            "systemUUID": if hollow { node.name.clone() } else { machine::machine_id() },
        },
        "conditions": conditions(health, node.ingress.serving(), now_ms),
        "daemonEndpoints": { "kubeletEndpoint": { "Port": 0 } },
        "images": health.images.iter().map(image).collect::<Vec<_>>(),
        "runtimeHandlers": runtime_handlers(&health.info),
        "volumesInUse": health.volumes_in_use,
    })
}

/// Quantities in canonical form, so that they do not change when others write the object.
fn resources(amount: &Capacity) -> Value {
    let bytes = |size: u64| Quantity::units(size.cast_signed(), Format::BinarySi).to_string();
    json!({
        "cpu": Quantity::milli(amount.cpu_milli.cast_signed()).to_string(),
        "memory": bytes(amount.memory_bytes),
        "ephemeral-storage": bytes(amount.ephemeral_storage_bytes),
        "pods": Quantity::units(amount.pods.into(), Format::DecimalSi).to_string(),
    })
}

fn image(image: &Image) -> Value {
    let names = image.digests.iter().chain(&image.tags).take(IMAGE_NAMES);
    json!({"names": names.collect::<Vec<_>>(), "sizeBytes": image.size_bytes})
}

/// What pods can have of each runtime that a RuntimeClass may name.
fn runtime_handlers(info: &Info) -> Vec<Value> {
    let told = info.runtimes.iter().map(|name| {
        let features = json!({
            "recursiveReadOnlyMounts": info.recursive_read_only.contains(name),
            // The engine maps users for all of its containers or for none.
            "userNamespaces": false,
        });
        json!({"name": name, "features": features})
    });
    told.collect()
}

/// Conditions; the server keeps the transition times of those that did not change.
fn conditions(health: &Health, ingress: Option<Serving>, now_ms: u64) -> Value {
    let now = rfc3339(now_ms);
    let one = |kind: &str, holds: bool, reason: &str, message: &str| {
        json!({
            "type": kind,
            "status": if holds { "True" } else { "False" },
            "reason": reason,
            "message": message,
            "lastHeartbeatTime": now,
            "lastTransitionTime": now,
        })
    };
    let memory = if health.memory_pressure {
        (
            "KubeletHasInsufficientMemory",
            "kubelet has insufficient memory available",
        )
    } else {
        (
            "KubeletHasSufficientMemory",
            "kubelet has sufficient memory available",
        )
    };
    let disk = if health.disk_pressure {
        ("KubeletHasDiskPressure", "kubelet has disk pressure")
    } else {
        ("KubeletHasNoDiskPressure", "kubelet has no disk pressure")
    };
    let pid = (
        "KubeletHasSufficientPID",
        "kubelet has sufficient PID available",
    );
    let ready = match &health.not_ready {
        None => ("KubeletReady", "kubelet is posting ready status"),
        Some(why) => ("KubeletNotReady", why.as_str()),
    };
    let all = [
        one("MemoryPressure", health.memory_pressure, memory.0, memory.1),
        one("DiskPressure", health.disk_pressure, disk.0, disk.1),
        one("PIDPressure", false, pid.0, pid.1),
        one("Ready", health.not_ready.is_none(), ready.0, ready.1),
    ];
    let ingress = ingress.map(|serving| {
        let Serving {
            holds,
            reason,
            message,
        } = serving;
        one(NODE_CONDITION, holds, reason, &message)
    });
    all.into_iter().chain(ingress).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_runtime_is_told_with_what_it_can() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let info = Info {
            runtimes: names(&["runsc", "runc", ""]),
            recursive_read_only: names(&["", "runc"]),
            ..Info::default()
        };
        let told = |name: &str, can_recurse: bool| {
            let features = json!({"recursiveReadOnlyMounts": can_recurse, "userNamespaces": false});
            json!({"name": name, "features": features})
        };
        let expected = [told("", true), told("runc", true), told("runsc", false)];
        assert_eq!(runtime_handlers(&info), expected);
    }
}
