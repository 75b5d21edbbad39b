//! Decides how an update replaces the pods of a service. This follows `deploy.update_config`. A
//! service with a domain (`x-domain`) gets a rolling update by default.

use anyhow::Result;
use k8s_openapi::api::core::v1::Volume;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_path::OrEmpty as _;

use super::{count, saturate};
use crate::mapping::Mapping;
use crate::pod::Pod;

pub const KEY: &str = "deploy.update_config";
/// How many new pods start at once for a service that has a domain but no `update_config`. Most
/// such services have two replicas, so both can be replaced at the same time. No capacity is lost,
/// because an old pod only stops after a new one is ready.
const DEFAULT_SURGE: i32 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    StartFirst,
    StopFirst,
}

/// A service's `update_config`.
pub struct Config {
    pub order: Option<Order>,
    /// How many pods are replaced at once.
    parallelism: IntOrString,
    pub min_ready_seconds: i32,
}

/// An update that replaces some pods at a time.
pub struct Rolling {
    pub order: Order,
    parallelism: IntOrString,
}

impl Config {
    pub fn take(deploy: &mut Mapping<'_>) -> Result<Option<Self>> {
        if !deploy.has("update_config") {
            return Ok(None);
        }
        let mut config = deploy.nested("update_config")?;
        let parallelism = match count(&mut config, "parallelism")? {
            Some(0) => IntOrString::String("100%".to_owned()),
            count => IntOrString::Int(count.unwrap_or(1)),
        };
        let order = config.text("order")?.map(|order| match order.as_str() {
            "start-first" => Order::StartFirst,
            _ => Order::StopFirst,
        });
        let min_ready_seconds = config.seconds("monitor")?.map_or(0, saturate);
        config.finish();
        Ok(Some(Self { order, parallelism, min_ready_seconds }))
    }
}

impl Rolling {
    /// Returns `None` if all old pods stop before new ones start. That is Compose's default, and it
    /// lets a new container reuse the IP address of the old container.
    pub fn choose(
        config: Option<&Config>,
        has_domain: bool,
        pod: &Pod,
        note: &dyn Fn(&str, &str),
    ) -> Option<Self> {
        if config.is_none() && !has_domain {
            return None;
        }
        let order = match config.and_then(|it| it.order) {
            Some(Order::StopFirst) => Order::StopFirst,
            None if !has_domain => Order::StopFirst,
            _ if holds_host_ports(pod) => {
                note(
                    KEY,
                    "an update stops the old container before it starts the new one, because both \
                     need the same ports of their node",
                );
                Order::StopFirst
            }
            None if writes_lasting_files(pod) => {
                let effect = if pod.is_single { ". Requests fail during the update" } else { "" };
                let text = format!(
                    "an update stops the old container before it starts the new one, because both \
                     would write to the same volumes{effect}. If both can safely write at once, \
                     set `order: start-first`."
                );
                note(KEY, &text);
                Order::StopFirst
            }
            _ => Order::StartFirst,
        };
        // A rolling update does not wait until the old pod has ended, so it cannot be used for a
        // pod that must not overlap with its successor.
        if order == Order::StopFirst && pod.is_single && pod.is_exclusive {
            return None;
        }
        let default = if order == Order::StartFirst { DEFAULT_SURGE } else { 1 };
        let parallelism = config.map_or(IntOrString::Int(default), |it| it.parallelism.clone());
        Some(Self { order, parallelism })
    }

    /// The values of `maxSurge` and `maxUnavailable`.
    pub fn limits(self) -> (Option<IntOrString>, Option<IntOrString>) {
        let at_once = Some(self.parallelism);
        let zero = Some(IntOrString::Int(0));
        match self.order {
            Order::StartFirst => (at_once, zero),
            Order::StopFirst => (zero, at_once),
        }
    }
}

fn holds_host_ports(pod: &Pod) -> bool {
    let mut ports = pod.spec.containers.iter().flat_map(|it| it.ports.or_empty());
    pod.is_on_host_network() || ports.any(|it| it.host_port.is_some())
}

/// Whether a container can write to a volume that the next pod mounts too.
fn writes_lasting_files(pod: &Pod) -> bool {
    let is_lasting = |it: &&Volume| {
        it.persistent_volume_claim.is_some() || it.host_path.is_some() || it.nfs.is_some()
    };
    pod.spec.volumes.or_empty().iter().filter(is_lasting).any(|volume| {
        let mut mounts = pod.spec.containers.iter().flat_map(|it| it.volume_mounts.or_empty());
        mounts.any(|it| it.name == volume.name && it.read_only != Some(true))
    })
}
