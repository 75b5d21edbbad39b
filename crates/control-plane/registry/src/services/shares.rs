//! Keeps one namespace from taking all ClusterIPs or NodePorts. A namespace may hold seven eighths
//! of the addresses or ports that other namespaces do not use.
//!
//! A write is only checked if it takes more addresses or ports than it releases, so a namespace
//! that is over its share can keep and update its existing Services. Concurrent writes do not see
//! each other, and can together exceed the share.

use std::convert::Infallible;
use std::sync::Arc;

use kontiki_apimachinery::json::lenient::text;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::fair_quota::Limits;
use kontiki_base::resources::{CLUSTER_IP_CLAIMS, NODE_PORT_CLAIMS, ResourceId};
use kontiki_base::status::Status;
use kontiki_scheme::admission::Requester;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Object, Op};
use serde_json::Value;

use super::fields::Allocations;
use super::is_service;
use super::networks::{n_addresses, networks};
use crate::errors::forbidden;
use crate::registry::Registry;
use crate::validation::Validated;

/// A namespace may always have this many addresses or ports, so that it can use all of a small
/// range.
const MIN_SHARE: u64 = 16;
const MASTERS: &str = "system:masters";

/// Checks the write of a Service against the shares of its namespace.
pub(crate) struct ShareCheck {
    /// The addresses and ports that are never refused.
    exempt: Allocations,
}

/// The namespace of the Service that has claimed an address or a port.
struct Holder(Box<str>);

/// The write of one Service. `claims` creates and deletes the objects that reserve the Service's
/// addresses and ports.
struct Claimant<'a> {
    registry: &'a Registry,
    namespace: &'a str,
    claims: &'a [Op],
}

impl ShareCheck {
    /// Prepares the check. Call this before addresses are allocated for the Service. `None` for
    /// kinds other than Service.
    pub(crate) fn new(kind: &Kind, client: Option<Requester<'_>>, new: &Value) -> Option<Self> {
        is_service(kind).then(|| {
            // Addresses and ports that an administrator names explicitly are exempt, so that
            // Services can be restored with their old addresses.
            let may_exceed = client.is_none_or(|it| it.groups.iter().any(|group| group == MASTERS));
            let named = may_exceed.then(|| Allocations::from_service(new));
            Self { exempt: named.unwrap_or_default() }
        })
    }

    pub(crate) fn check(&self, registry: &Registry, service: &Validated) -> Result<(), Status> {
        let meta = Meta::new(&service.object);
        let namespace = meta.namespace();
        if service.claims.is_empty() || namespace == "kube-system" {
            return Ok(());
        }
        let refuse = |what: &str, remedy: &str| {
            let reason = format!(
                "the namespace {namespace} would have more than its share of {what}. A namespace \
                 may use seven eighths of what other namespaces leave. Delete some Services of \
                 the namespace, or {remedy}."
            );
            Err(forbidden(service.kind.group(), service.kind.plural(), meta.name(), &reason))
        };
        let claimant = Claimant { registry, namespace, claims: &service.claims };
        for family in ["IPv4", "IPv6"] {
            let networks = networks(&registry.service_ranges, &registry.snapshot, family);
            let contains = |ip: &str| networks.iter().any(|network| network.contains(ip));
            let is_exempt = |ip: &str| self.exempt.ips.contains(ip);
            if claimant.exceeds(CLUSTER_IP_CLAIMS, n_addresses(&networks), contains, is_exempt) {
                return refuse(&format!("the {family} cluster IPs"), "add a ServiceCIDR");
            }
        }
        let range = &registry.service_ranges.node_ports;
        let contains = |port: &str| port.parse::<u16>().is_ok_and(|it| range.contains(&it));
        let is_exempt = |port: &str| port.parse().is_ok_and(|it| self.exempt.ports.contains(&it));
        if claimant.exceeds(NODE_PORT_CLAIMS, range.len() as u64, contains, is_exempt) {
            return refuse(
                "the NodePorts",
                "widen the range with the settings node-port-first and node-port-last",
            );
        }
        Ok(())
    }
}

impl Claimant<'_> {
    /// Whether the write exceeds the namespace's share of a range with `capacity` members.
    fn exceeds(
        &self,
        resource: &ResourceId,
        capacity: u64,
        contains: impl Fn(&str) -> bool,
        is_exempt: impl Fn(&str) -> bool,
    ) -> bool {
        let mut n_taken = 0_u64;
        let mut n_released = 0;
        let mut are_exempt = true;
        for op in self.claims {
            match op {
                _ if op.key().resource != *resource || !contains(&op.key().name) => {}
                Op::Create { key, .. } => {
                    n_taken += 1;
                    are_exempt &= is_exempt(&key.name);
                }
                _ => n_released += 1,
            }
        }
        let growth = n_taken.saturating_sub(n_released);
        let exceeds = |n_held: u64, n_used: u64| {
            let n_free = capacity.saturating_sub(n_used + growth);
            n_held + growth > MIN_SHARE.max(n_free * Limits::default().namespace)
        };
        // Reading all claims is expensive. Skip it if the namespace would be within its share even
        // if it held every claim.
        let snapshot = &self.registry.snapshot;
        let n_claims = snapshot.count(resource) as u64;
        if growth == 0 || are_exempt || !exceeds(n_claims, n_claims) {
            return false;
        }
        let mut n_held = 0;
        let mut n_used = 0;
        for claim in snapshot.list(resource, None, None).filter(|it| contains(&it.key.name)) {
            n_used += 1;
            n_held += u64::from(*holder(&claim).0 == *self.namespace);
        }
        exceeds(n_held, n_used)
    }
}

fn holder(claim: &Object) -> Arc<Holder> {
    let Ok(holder) = claim.project(|claim| {
        let value = claim.value();
        let (namespace, _) = text(&value["service"]).split_once('/').unwrap_or_default();
        Ok::<_, Infallible>(Holder(namespace.into()))
    });
    holder
}
