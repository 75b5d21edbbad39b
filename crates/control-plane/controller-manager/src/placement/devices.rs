//! Allocates devices to ResourceClaims, and reserves the claims for their pods, in the same
//! transaction as the pods' bindings.
//!
//! Pods that share a claim are bound in one transaction. Otherwise all but the first would conflict
//! on the claim.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_apimachinery::devices::{CLAIMS, FINALIZER, MAX_CONSUMERS};
use kontiki_apimachinery::meta::add_finalizer;
use kontiki_controllers::EventRecord;
use kontiki_kinds::resource::resource_claim;
use kontiki_registry::Component;
use kontiki_scheduler::{ClaimUpdate, PodRef};
use kontiki_state::{Key, Object, Op, Snapshot};
use serde_json::{Value, json};

use super::Placement;

/// The binding of a pod that has claims.
pub struct Binding {
    pub pod: PodRef,
    /// The allocations and reservations to write to the pod's claims.
    pub grants: Vec<ClaimUpdate>,
    /// The writes to the pod itself.
    pub placement: Placement,
}

/// Bindings that are committed together or not at all.
#[derive(Default)]
pub struct Group {
    claims: BTreeSet<Key>,
    pub bindings: Vec<Binding>,
}

/// Stored claims and their new content.
type Claims = BTreeMap<Key, (Arc<Object>, Value)>;

impl Group {
    /// Removes and returns the bindings that start beyond the first `max_bytes` of the proposal.
    pub fn split_off(&mut self, max_bytes: usize) -> Vec<Binding> {
        let mut before_bytes = 0;
        let stays = |binding: &&Binding| {
            let stays = before_bytes <= max_bytes;
            before_bytes += binding.placement.size_bytes();
            stays
        };
        let num_first = self.bindings.iter().take_while(stays).count();
        self.bindings.split_off(num_first)
    }
}

/// Groups bindings whose pods share claims, directly or indirectly.
pub fn group(bindings: Vec<Binding>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for binding in bindings {
        let key = |grant: &ClaimUpdate| Key::new(CLAIMS, &*binding.pod.namespace, &*grant.claim);
        let claims: BTreeSet<Key> = binding.grants.iter().map(key).collect();
        let shares_claim = |group: &Group| !group.claims.is_disjoint(&claims);
        let (connected, mut others): (Vec<Group>, Vec<Group>) =
            groups.into_iter().partition(shares_claim);
        let mut merged = Group::default();
        for group in connected {
            merged.claims.extend(group.claims);
            merged.bindings.extend(group.bindings);
        }
        merged.claims.extend(claims);
        merged.bindings.push(binding);
        others.push(merged);
        groups = others;
    }
    groups
}

/// The updates of a group's claims. Pods whose claims have changed are removed from the group and
/// returned, so that they are scheduled again.
pub async fn allocate(scheduler: &mut Component, group: &mut Group) -> (Vec<Op>, Vec<Binding>) {
    let mut claims = Claims::new();
    let all = std::mem::take(&mut group.bindings).into_iter();
    let (bound, mut refused): (_, Vec<_>) = all.partition(|binding| {
        let changed = reserve(scheduler.snapshot(), &claims, binding);
        let is_reserved = changed.is_some();
        claims.extend(changed.into_iter().flatten());
        is_reserved
    });
    group.bindings = bound;
    let mut ops = Vec::new();
    for (stored, new) in claims.into_values() {
        match scheduler.update(&resource_claim::KIND, &stored, new, None).await {
            Ok(more) => ops.extend(more),
            Err(status) => {
                tracing::warn!(claim = %stored.key, error = status.message, "failed to allocate devices");
                refused.append(&mut group.bindings);
                return (Vec::new(), refused);
            }
        }
    }
    (ops, refused)
}

/// If the pod needs a claim for its extended resources, replaces the binding's writes with writes
/// that also create that claim.
pub async fn add_extended_claim(
    scheduler: &mut Component,
    pod: &PodRef,
    grants: &[ClaimUpdate],
    placement: &mut Placement,
) {
    let found = grants.iter().find_map(|grant| Some((grant, grant.extended.as_ref()?)));
    let Some((grant, extended)) = found else {
        return;
    };
    let Some(stored) = super::find(scheduler, pod) else {
        return;
    };
    let mut claim = json!(*extended.object);
    claim["status"] = json!({"allocation": grant.allocation, "reservedFor": [consumer(pod)]});
    add_finalizer(&mut claim, FINALIZER);
    let status = json!({"resourceClaimName": grant.claim, "requestMappings": extended.mappings});
    match scheduler.bind_with_claim(&stored, &extended.node, claim, status).await {
        Ok(ops) => placement.ops = ops,
        Err(status) => {
            *placement = Placement {
                events: vec![EventRecord::new(&stored, true, "FailedScheduling", status.message)],
                is_rejected: true,
                ..Placement::default()
            };
        }
    }
}

fn consumer(pod: &PodRef) -> Value {
    json!({"resource": "pods", "name": pod.name, "uid": *pod.uid})
}

/// A pod's claims with its reservations added. `None` if a claim is gone, full, or changed since
/// the scheduler saw it.
fn reserve(snapshot: &Snapshot, claims: &Claims, binding: &Binding) -> Option<Claims> {
    let pod = &binding.pod;
    let mut changed = Claims::new();
    for grant in binding.grants.iter().filter(|it| it.extended.is_none()) {
        let claim = snapshot.find(CLAIMS, &pod.namespace, &grant.claim)?;
        let updated = claims.get(&claim.key).map(|(_, object)| object.clone());
        let mut object = updated.unwrap_or_else(|| claim.value());
        // The claim's last consumer may have finished since, and its devices may now be allocated
        // to other claims.
        let has_devices = !object["status"]["allocation"].is_null();
        if has_devices == grant.allocation.is_some() {
            return None;
        }
        if let Some(allocation) = &grant.allocation {
            object["status"]["allocation"] = json!(allocation);
            add_finalizer(&mut object, FINALIZER);
        }
        let consumers = &mut object["status"]["reservedFor"];
        if consumers.is_null() {
            *consumers = json!([]);
        }
        add(consumers, consumer(pod));
        if consumers.as_array().is_some_and(|it| it.len() > MAX_CONSUMERS) {
            return None;
        }
        changed.insert(claim.key.clone(), (claim, object));
    }
    Some(changed)
}

fn add(list: &mut Value, item: Value) {
    if let Some(list) = list.as_array_mut()
        && !list.contains(&item)
    {
        list.push(item);
    }
}
