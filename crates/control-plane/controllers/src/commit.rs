//! Passes the writes of a plan through the write path, and collects their operations and the events
//! that report them.

mod failure;

use std::collections::BTreeSet;

pub use failure::REPLICA_FAILURE;
use kontiki_apimachinery::meta::remove_finalizer;
use kontiki_base::limits;
use kontiki_base::status::{Reason, Status};
use kontiki_kinds::Kinds;
use kontiki_registry::{Component, LazyObject};
use kontiki_state::quota::Reservation;
use kontiki_state::{Key, Op};

use crate::framework::plan::{CreateReport, EventRecord, Propagation, Write};

/// Limits of one plan's operations. The rest of a proposal is reserved for the updates of quotas.
const MAX_PLAN_BYTES: usize = limits::PROPOSAL_BYTES / 8 * 7;
const MAX_PLAN_OPS: usize = limits::PROPOSAL_OPS / 8 * 7;
// Two objects that must change together always fit.
const _: () = assert!(2 * limits::OBJECT_BYTES < MAX_PLAN_BYTES);

/// The writes of a plan as operations.
#[derive(Debug, Default)]
pub struct Committed {
    pub ops: Vec<Op>,
    /// Whether `ops` ends with updates of quotas, and so must be proposed as one transaction.
    pub charges_quotas: bool,
    /// The space that is reserved for `ops` in the store's quota.
    pub reservation: Reservation,
    /// Events to record if the operation at the index succeeds.
    pub success_events: Vec<(usize, EventRecord)>,
    /// Why admission or validation rejected writes.
    pub rejections: Vec<Status>,
    /// `FailedCreate` events for rejected creates.
    pub failure_events: Vec<EventRecord>,
    /// Whether writes were left to the next reconcile because they did not fit into one proposal.
    pub is_truncated: bool,
}

/// Turns writes into operations. A second write to the same object is left to the next reconcile.
///
/// An `atomic` plan yields no operations if an update or delete is rejected. It goes on after a
/// rejected create, so that the owner can report the failure.
pub async fn commit(
    kinds: &Kinds,
    component: Component,
    writes: Vec<Write>,
    atomic: bool,
) -> Committed {
    // An owner's updates come last, because they depend on whether its creates are accepted.
    let owners: BTreeSet<Key> = writes
        .iter()
        .filter_map(Write::report)
        .filter(|report| report.sets_condition || report.cancels_owner_update)
        .map(|report| report.event.involved.clone())
        .collect();
    let (mut owner_updates, others): (Vec<_>, Vec<_>) = writes
        .into_iter()
        .partition(|write| matches!(write, Write::Update { key, .. } if owners.contains(key)));
    let mut commit = Commit {
        kinds,
        component,
        result: Committed::default(),
        size_bytes: 0,
        written: BTreeSet::new(),
        first_failure: None,
        change_rejected: false,
    };
    commit.add_all(others).await;
    if let Some((report, reason)) = commit.first_failure.take() {
        let owner = &report.event.involved;
        if report.cancels_owner_update {
            owner_updates
                .retain(|write| !matches!(write, Write::Update { key, .. } if key == owner));
        }
        if report.sets_condition {
            let registry = &commit.component.registry;
            failure::set_condition(
                &registry.snapshot,
                &mut owner_updates,
                owner,
                &reason,
                &registry.timestamp(),
            );
        }
    }
    commit.add_all(owner_updates).await;
    if atomic && commit.change_rejected {
        return Committed { ops: Vec::new(), success_events: Vec::new(), ..commit.result };
    }
    commit.result.charges_quotas = !commit.component.charges.is_empty();
    commit.result.ops.append(&mut commit.component.charges);
    commit.result.reservation = commit.component.reservation;
    commit.result
}

struct Commit<'a> {
    kinds: &'a Kinds,
    component: Component,
    result: Committed,
    size_bytes: usize,
    written: BTreeSet<Key>,
    /// The first rejected create that has a report, and the reason.
    first_failure: Option<(CreateReport, String)>,
    /// Whether an update or delete was rejected, or a name was taken.
    change_rejected: bool,
}

impl Commit<'_> {
    async fn add_all(&mut self, writes: Vec<Write>) {
        for mut write in writes {
            if self.result.is_truncated {
                return;
            }
            let report = match &mut write {
                Write::Create { report, .. } => report.take(),
                Write::Update { key, .. } | Write::Delete { key, .. }
                    if !self.written.insert(key.clone()) =>
                {
                    continue;
                }
                _ => None,
            };
            let is_create = matches!(write, Write::Create { .. });
            let charges = self.component.charges.clone();
            match self.operations(write).await {
                Ok(ops) if self.fits(&ops) => self.accept(ops, report),
                Ok(_) => {
                    self.component.charges = charges;
                    self.result.is_truncated = true;
                }
                // Like a conflict, this is a lost race and nothing to report to users.
                Err(status) if status.reason == Reason::AlreadyExists => {
                    self.change_rejected = true;
                    self.reject(status, None);
                }
                Err(status) => {
                    self.change_rejected |= !is_create;
                    self.reject(status, report);
                }
            }
        }
    }

    /// The operations of one write, or none if its kind or its object no longer exists.
    async fn operations(&mut self, write: Write) -> Result<Vec<Op>, Status> {
        let component = &mut self.component;
        let Some(kind) = self.kinds.by_resource(write.resource()) else {
            return Ok(Vec::new());
        };
        match write {
            Write::Create { object, ownership, .. } => {
                component.create(kind, object, ownership).await
            }
            Write::Update { key, revision, object, subresource } => {
                match component.snapshot().get(&key) {
                    Some(stored) if stored.revision == revision => {
                        component.update(kind, &stored, object, subresource).await
                    }
                    Some(_) => {
                        Err(kontiki_registry::conflict(kind, &key.name, kontiki_registry::MODIFIED))
                    }
                    None => Ok(Vec::new()),
                }
            }
            Write::Delete {
                key,
                uid,
                revision,
                grace_seconds,
                propagation,
                removes_finalizer: releases,
            } => {
                let Some(stored) = component.snapshot().get(&key).filter(|stored| {
                    stored.header.uid == uid
                        && revision.is_none_or(|revision| revision == stored.revision)
                }) else {
                    return Ok(Vec::new());
                };
                // Most controllers name no propagation, which is `Background`. As upstream, the
                // object's finalizers then decide.
                let propagation = (!stored.header.deleting
                    && propagation != Propagation::Background)
                    .then_some(propagation);
                let release = |object: &mut LazyObject| {
                    if let Some(finalizer) = releases {
                        remove_finalizer(object, finalizer);
                    }
                    Ok(())
                };
                component.delete(kind, &stored, propagation, grace_seconds, release).await
            }
        }
    }

    /// The first write always fits.
    fn fits(&self, ops: &[Op]) -> bool {
        self.result.ops.is_empty()
            || (self.size_bytes + size_bytes(ops) <= MAX_PLAN_BYTES
                && self.result.ops.len() + ops.len() <= MAX_PLAN_OPS)
    }

    fn accept(&mut self, ops: Vec<Op>, report: Option<CreateReport>) {
        if let (Some(CreateReport { mut event, .. }), Some(op)) = (report, ops.first())
            && !event.message.is_empty()
        {
            event.message = event.message.replacen("{}", &op.key().name, 1);
            self.result.success_events.push((self.result.ops.len(), event));
        }
        self.size_bytes += size_bytes(&ops);
        self.result.ops.extend(ops);
    }

    fn reject(&mut self, status: Status, report: Option<CreateReport>) {
        if let Some(report) = report {
            self.result.failure_events.push(EventRecord {
                warning: true,
                reason: "FailedCreate".to_owned(),
                message: format!("{}{}", report.failure_prefix, status.message),
                ..report.event.clone()
            });
            self.first_failure.get_or_insert_with(|| (report, status.message.clone()));
        }
        self.result.rejections.push(status);
    }
}

fn size_bytes(ops: &[Op]) -> usize {
    ops.iter().map(Op::size_bytes).sum()
}
