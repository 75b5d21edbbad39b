//! The quota of the store, which keeps the objects within the memory of the smallest replica.
//!
//! A write is checked before it is proposed, never when it is applied. So the quota is not part of
//! the replicated state, and a store that exceeds it still loads.
//!
//! | write | is accepted up to |
//! |---|---|
//! | deletions, and updates that do not grow | any size |
//! | the system's writes of essential resources | any size |
//! | writes of a small namespace, while another holds most of the quota | 160% |
//! | updates that add at most `SMALL_GROWTH_BYTES` | 150% |
//! | other writes of the system | 110% |
//! | other writes of users | 100% |
//!
//! Events are counted separately, so that they do not displace other objects, and are still
//! recorded when the store is full.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use kontiki_base::metrics::METRICS;
use kontiki_base::status::{Cause, Details, Reason, Status};
use kontiki_base::storage_policy::QuotaClass;
use parking_lot::Mutex;

use crate::{Header, Key, Object, Op, Snapshot};

/// The memory of an object besides its JSON: its structure, its key and its place in a tree.
const OBJECT_OVERHEAD_BYTES: usize = 384;
/// The memory of a label or an owner in the header and the indexes.
const INDEX_ENTRY_BYTES: usize = 128;
/// Enough to scale a workload down, take over a Lease, or add a condition or a finalizer.
const SMALL_GROWTH_BYTES: usize = 1024;
/// How far updates with a small growth may exceed the quota.
const SMALL_GROWTH_RESERVE_PERCENT: usize = 50;
/// How far the system may exceed the quota. It has to replace lost pods, but users decide how many
/// objects the controllers create.
const SYSTEM_RESERVE_PERCENT: usize = 10;
/// A namespace that holds more than this percentage of the quota is a large namespace. It is blamed
/// for filling the store.
const LARGE_NAMESPACE_PERCENT: usize = 50;
/// The percentage of the quota that each other namespace can still use while there is a large
/// namespace.
const NAMESPACE_SHARE_PERCENT: usize = 10;
/// How far the shares of the other namespaces may exceed the quota. This is more than any reserve
/// that the large namespace can use.
const SHARES_RESERVE_PERCENT: usize = SMALL_GROWTH_RESERVE_PERCENT + NAMESPACE_SHARE_PERCENT;
/// The room for Events, in addition to the quota.
const EVENTS_PERCENT: usize = 50;

/// The size of stored objects, as the quota counts it.
///
/// It ignores that similar objects share memory. That depends on the order of writes, so it differs
/// between replicas, and an update or a restart can undo it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// All objects but Events.
    pub object_bytes: usize,
    pub event_bytes: usize,
}

/// The value of a quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limit {
    pub size_bytes: usize,
    /// The name of the replica with the smallest quota.
    pub replica: Arc<str>,
}

/// Who makes a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    User,
    /// Controllers and nodes.
    System,
}

/// The quota of one replica's store. It has no limit until one is set.
#[derive(Debug, Clone, Default)]
pub struct Quota(Arc<Mutex<Accounts>>);

#[derive(Debug, Default)]
struct Accounts {
    limit: Option<Limit>,
    stored: Usage,
    /// The growth of writes that have been accepted, but not yet applied.
    reserved: Usage,
    /// The smallest total size of the objects since the limit was set. If this size exceeds the
    /// limit, the reserves are added to this size instead of the limit. So a cluster whose quota
    /// was lowered can still replace its pods.
    lowest_bytes: usize,
}

/// The quota reserved for accepted writes. Keep the reservation until they have been applied or
/// have failed.
#[derive(Debug, Default)]
#[must_use]
pub struct Reservation {
    quota: Option<Quota>,
    growth: Usage,
}

/// A write does not fit. The messages omit the current size, because controllers copy them into
/// conditions, which would then change with each attempt.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Exceeded {
    #[error(
        "the cluster's store is full: its quota is {} MiB, set by replica {}. Delete objects, or \
         give the replicas more memory or a larger store-quota.",
        .0.size_bytes >> 20,
        .0.replica
    )]
    Objects(Limit),
    #[error(
        "the cluster's store has no room for more Events: they may take {} MiB. Wait until some \
         Events expire, or shorten event-ttl.",
        .0.event_bytes() >> 20
    )]
    Events(Limit),
}

impl From<Exceeded> for Status {
    /// A 403, as for a ResourceQuota. After a 5xx, clients would try the other replicas.
    fn from(exceeded: Exceeded) -> Self {
        let message = exceeded.to_string();
        let cause = Cause {
            reason: "StoreQuotaExceeded".to_owned(),
            message: message.clone(),
            field: String::new(),
        };
        Self::new(Reason::Forbidden, message)
            .with_details(Details { causes: vec![cause], ..Details::default() })
    }
}

impl Limit {
    /// The room for Events.
    pub fn event_bytes(&self) -> usize {
        self.percent(EVENTS_PERCENT)
    }

    fn percent(&self, percent: usize) -> usize {
        self.size_bytes.saturating_mul(percent) / 100
    }
}

impl Usage {
    pub(crate) fn of(object: &Object) -> Self {
        Self::of_parts(&object.key, &object.header, object.size_bytes())
    }

    fn of_parts(key: &Key, header: &Header, json_bytes: usize) -> Self {
        let n_index_entries = header.labels.len() + header.owners.len();
        let size_bytes = json_bytes + OBJECT_OVERHEAD_BYTES + n_index_entries * INDEX_ENTRY_BYTES;
        let mut usage = Self::default();
        if key.resource.storage_policy().quota == QuotaClass::Events {
            usage.event_bytes = size_bytes;
        } else {
            usage.object_bytes = size_bytes;
        }
        usage
    }

    /// The size of the object that an operation stores.
    fn written_by(op: &Op) -> Self {
        match op {
            Op::Create { key, header, bytes } | Op::Update { key, header, bytes, .. } => {
                Self::of_parts(key, header, bytes.len())
            }
            _ => Self::default(),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            object_bytes: self.object_bytes + other.object_bytes,
            event_bytes: self.event_bytes + other.event_bytes,
        }
    }

    /// Saturates at zero.
    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            object_bytes: self.object_bytes.saturating_sub(other.object_bytes),
            event_bytes: self.event_bytes.saturating_sub(other.event_bytes),
        }
    }
}

impl Snapshot {
    /// The size of all objects. It is the same on all replicas.
    pub fn usage(&self) -> Usage {
        self.usage
    }

    pub(crate) fn usage_of(&self, namespace: &str) -> Usage {
        self.usage_by_namespace.get(namespace).copied().unwrap_or_default()
    }

    /// Whether a transaction may use the reserve for small namespaces. This requires that one
    /// namespace holds most of `room_bytes`, and that the transaction's namespaces stay within
    /// their shares after growing by `growth`. `part` selects either Events or the other objects.
    fn is_within_share(
        &self,
        ops: &[Op],
        growth: Usage,
        room_bytes: usize,
        part: fn(Usage) -> usize,
    ) -> bool {
        let exceeds = |usage: Usage, percent: usize| part(usage) > room_bytes / 100 * percent;
        // Cluster-scoped operations are ignored in a namespaced write, which also checks its
        // Namespace and may claim addresses or ports.
        let is_namespaced = ops.iter().any(|op| op.writes() && !op.key().namespace.is_empty());
        let namespaces = ops.iter().map(|op| &op.key().namespace);
        let owners = namespaces.filter(|it| !is_namespaced || !it.is_empty());
        let mut grown = owners.map(|it| self.usage_of(it).plus(growth));
        !grown.any(|usage| exceeds(usage, NAMESPACE_SHARE_PERCENT))
            && self.usage_by_namespace.values().any(|it| exceeds(*it, LARGE_NAMESPACE_PERCENT))
    }

    /// How much a transaction grows the store. Marking an object as deleted does not count as
    /// growth.
    fn growth(&self, ops: &[Op]) -> Usage {
        let mut added = Usage::default();
        let mut removed = Usage::default();
        for op in ops {
            let previous = match op {
                Op::Update { key, .. } | Op::Delete { key, .. } => self.get(key),
                _ => None,
            };
            let was_deleting = previous.as_ref().is_some_and(|it| it.header.deleting);
            if matches!(op, Op::Update { header, .. } if header.deleting && !was_deleting) {
                continue;
            }
            added = added.plus(Usage::written_by(op));
            if let Some(previous) = previous {
                removed = removed.plus(Usage::of(&previous));
            }
        }
        added.minus(removed)
    }
}

impl Quota {
    pub fn limit(&self) -> Option<Limit> {
        self.0.lock().limit.clone()
    }

    pub fn set_limit(&self, limit: Limit) {
        METRICS.store_quota_bytes.set(limit.size_bytes as u64);
        let mut accounts = self.0.lock();
        if accounts.limit.as_ref().is_none_or(|old| limit.size_bytes < old.size_bytes) {
            accounts.lowest_bytes = accounts.stored.object_bytes;
        }
        accounts.limit = Some(limit);
    }

    /// Records the size after a log entry.
    pub(crate) fn record(&self, stored: Usage) {
        METRICS.store_size_bytes.set(stored.object_bytes as u64);
        METRICS.store_events_size_bytes.set(stored.event_bytes as u64);
        let mut accounts = self.0.lock();
        accounts.stored = stored;
        accounts.lowest_bytes = accounts.lowest_bytes.min(stored.object_bytes);
    }

    /// Records the size of a state that was loaded.
    pub(crate) fn reset(&self, stored: Usage) {
        self.record(stored);
        self.0.lock().lowest_bytes = stored.object_bytes;
    }

    /// Reserves room for a transaction that was computed from `snapshot`.
    pub fn reserve(
        &self,
        snapshot: &Snapshot,
        ops: &[Op],
        writer: Writer,
    ) -> Result<Reservation, Exceeded> {
        let growth = snapshot.growth(ops);
        if growth == Usage::default() {
            return Ok(Reservation::default());
        }
        let mut accounts = self.0.lock();
        let Some(limit) = &accounts.limit else {
            return Ok(Reservation::default());
        };
        let pending = accounts.reserved.plus(growth);
        let after = accounts.stored.plus(pending);
        let has_share_of_events = || {
            after.event_bytes <= limit.percent(EVENTS_PERCENT + NAMESPACE_SHARE_PERCENT)
                && snapshot.is_within_share(ops, pending, limit.event_bytes(), |it| it.event_bytes)
        };
        if growth.event_bytes > 0
            && after.event_bytes > limit.event_bytes()
            && !has_share_of_events()
        {
            return Err(Exceeded::Events(limit.clone()));
        }
        let with_reserve = |percent| {
            let start_bytes = limit.size_bytes.max(accounts.lowest_bytes);
            start_bytes.saturating_add(limit.percent(percent))
        };
        let is_small_update = growth.object_bytes <= SMALL_GROWTH_BYTES
            && !ops.iter().any(|op| matches!(op, Op::Create { .. }));
        let is_essential =
            |op: &Op| op.key().resource.storage_policy().quota == QuotaClass::Essential;
        let ceiling_bytes = match writer {
            Writer::System if ops.iter().all(is_essential) => usize::MAX,
            _ if is_small_update => with_reserve(SMALL_GROWTH_RESERVE_PERCENT),
            Writer::System => with_reserve(SYSTEM_RESERVE_PERCENT),
            Writer::User => limit.size_bytes,
        };
        let has_share = || {
            after.object_bytes <= with_reserve(SHARES_RESERVE_PERCENT)
                && snapshot.is_within_share(ops, pending, limit.size_bytes, |it| it.object_bytes)
        };
        if growth.object_bytes > 0 && after.object_bytes > ceiling_bytes && !has_share() {
            METRICS.store_quota_refusals_total.inc();
            return Err(Exceeded::Objects(limit.clone()));
        }
        accounts.reserved = pending;
        Ok(Reservation { quota: Some(self.clone()), growth })
    }
}

impl Reservation {
    /// Takes over another reservation of the same quota.
    pub fn merge(&mut self, mut other: Self) {
        if let Some(quota) = other.quota.take() {
            self.quota = Some(quota);
            self.growth = self.growth.plus(other.growth);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(quota) = &self.quota {
            let mut accounts = quota.0.lock();
            accounts.reserved = accounts.reserved.minus(self.growth);
        }
    }
}
