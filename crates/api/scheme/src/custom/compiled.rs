//! The compiled forms of custom kinds' schemas, and the cache that limits their memory.
//!
//! The store's quota only counts the text of a CRD, but a pattern of ten bytes can compile to
//! megabytes. So one cache owns all compiled schemas of a process, and drops the least recently
//! used ones. A dropped schema is compiled again when it is needed, so no request fails because of
//! the limit.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::pattern;
use kontiki_apimachinery::schema::Schema;
use serde_json::Value;

use super::merge_schema;
use super::rules::Rules;
use super::structural::Structural;
use super::validate::{MAX_STEPS, validate_value};
use crate::managed_fields::fieldset::FieldSet;

/// The limit on the estimated memory of all compiled schemas. A single schema that exceeds the
/// limit is still kept.
const CAPACITY_BYTES: usize = 128 << 20;
/// The estimated memory that each JSON object in a schema takes once it is compiled. This covers
/// both the structural schema and the merge schema.
const OBJECT_BYTES: usize = 512;
/// Like `OBJECT_BYTES`, for any other JSON value. The text of a string is counted separately.
const VALUE_BYTES: usize = 64;
/// The estimated memory of a field in a CEL type.
const TYPE_BYTES: usize = 128;
/// The estimated memory of compiled CEL for each byte of its source.
const PROGRAM_BYTES: usize = 64;

pub(super) static CACHE: Cache = Cache::new(CAPACITY_BYTES);

pub(super) struct Cache {
    capacity_bytes: usize,
    /// The logical clock for least-recently-used eviction. It only advances when something is
    /// compiled, so that using a schema needs no shared lock.
    clock: AtomicU64,
    entries: Mutex<Vec<Arc<Compiled>>>,
}

/// The compiled schema of one version. The structural schema is built at once, and the other forms
/// at their first use.
pub(crate) struct Compiled {
    cache: &'static Cache,
    size_bytes: AtomicUsize,
    last_used: AtomicU64,
    pub(super) structural: Structural,
    merge: OnceLock<Arc<Schema>>,
    status_resets: OnceLock<Arc<FieldSet>>,
    rules: OnceLock<Rules>,
}

impl Cache {
    pub(super) const fn new(capacity_bytes: usize) -> Self {
        Self { capacity_bytes, clock: AtomicU64::new(0), entries: Mutex::new(Vec::new()) }
    }

    /// Compiles an `openAPIV3Schema`, and caches the result until it is evicted.
    pub(super) fn insert(&'static self, schema: &Value) -> Arc<Compiled> {
        let compiled = Arc::new(Compiled {
            cache: self,
            size_bytes: AtomicUsize::new(0),
            last_used: AtomicU64::new(self.clock.load(Ordering::Relaxed)),
            structural: Structural::from_json(schema),
            merge: OnceLock::new(),
            status_resets: OnceLock::new(),
            rules: OnceLock::new(),
        });
        self.lock().push(Arc::clone(&compiled));
        compiled.grow(structure_bytes(schema));
        compiled
    }

    pub(super) fn remove(&self, compiled: &Arc<Compiled>) {
        self.lock().retain(|entry| !Arc::ptr_eq(entry, compiled));
    }

    /// Removes the least recently used entries other than `kept`, until the rest fits. Returns the
    /// removed entries, so that the caller can free them after the lock is released.
    fn evict(&self, kept: &Compiled) -> Vec<Arc<Compiled>> {
        let mut entries = self.lock();
        let mut evicted = Vec::new();
        let mut total_bytes: usize = entries.iter().map(|entry| entry.size_bytes()).sum();
        while total_bytes > self.capacity_bytes {
            let others = (0..entries.len()).filter(|idx| !std::ptr::eq(&*entries[*idx], kept));
            let last_used = |idx: &usize| entries[*idx].last_used.load(Ordering::Relaxed);
            let Some(oldest) = others.min_by_key(last_used) else {
                break;
            };
            let entry = entries.remove(oldest);
            total_bytes = total_bytes.saturating_sub(entry.size_bytes());
            evicted.push(entry);
        }
        evicted
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Compiled>>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Compiled {
    pub(super) fn mark_used(&self) {
        self.last_used.store(self.cache.clock.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    fn size_bytes(&self) -> usize {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Adds `n_bytes` to the size of this schema, and evicts other schemas if the cache is too
    /// full.
    fn grow(&self, n_bytes: usize) {
        if n_bytes > 0 {
            self.size_bytes.fetch_add(n_bytes, Ordering::Relaxed);
            self.cache.clock.fetch_add(1, Ordering::Relaxed);
            drop(self.cache.evict(self));
        }
    }

    /// Checks an object against the schema. A pattern is compiled when a check first needs it, so
    /// this can grow the schema's size.
    pub(super) fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let validate = || validate_value(&self.structural, new, old, &mut { MAX_STEPS });
        let (errors, pattern_bytes) = pattern::measure(validate);
        self.grow(pattern_bytes);
        errors
    }

    /// The schema that server-side apply uses to merge objects and to track the owners of fields.
    pub(super) fn merge(&self, kind: &str, name: &str) -> Arc<Schema> {
        let compile = || Arc::new(merge_schema::resource_schema(&self.structural, kind, name));
        Arc::clone(self.merge.get_or_init(compile))
    }

    /// The fields that a status update resets: all top-level fields except for `status`,
    /// `apiVersion` and `kind`.
    pub(crate) fn status_resets(&self) -> Arc<FieldSet> {
        Arc::clone(self.status_resets.get_or_init(|| {
            let paths: Vec<[&str; 1]> = self
                .structural
                .properties
                .keys()
                .map(|name| &**name)
                .filter(|name| !matches!(*name, "status" | "metadata" | "apiVersion" | "kind"))
                .chain(["metadata"])
                .map(|name| [name])
                .collect();
            let paths: Vec<&[&str]> = paths.iter().map(|path| &path[..]).collect();
            Arc::new(FieldSet::from_paths(&paths))
        }))
    }

    pub(super) fn rules(&self) -> &Rules {
        self.rules.get_or_init(|| {
            let (rules, pattern_bytes) = pattern::measure(|| Rules::compile(&self.structural));
            self.grow(pattern_bytes + RulesSize::of(&self.structural).size_bytes);
            rules
        })
    }

    #[cfg(test)]
    pub(super) fn is_only_structural(&self) -> bool {
        self.rules.get().is_none() && self.merge.get().is_none()
    }
}

/// The estimated memory of the structural and the merge schema. Neither keeps descriptions.
fn structure_bytes(schema: &Value) -> usize {
    match schema {
        Value::Object(fields) => {
            let kept = fields.iter().filter(|(name, it)| *name != "description" || !it.is_string());
            let sizes = kept.map(|(name, value)| 2 * name.len() + structure_bytes(value));
            OBJECT_BYTES + sizes.sum::<usize>()
        }
        Value::Array(items) => VALUE_BYTES + items.iter().map(structure_bytes).sum::<usize>(),
        Value::String(text) => VALUE_BYTES + 2 * text.len(),
        _ => VALUE_BYTES,
    }
}

/// The estimated memory of the rules in and below a schema, without their patterns.
struct RulesSize {
    n_schemas: usize,
    size_bytes: usize,
}

impl RulesSize {
    fn of(schema: &Structural) -> Self {
        let source_bytes = schema.rules.as_ref().map_or(0, |rules| rules.to_string().len());
        let mut size = Self { n_schemas: 1, size_bytes: source_bytes * PROGRAM_BYTES };
        let children = schema.properties.values().chain(schema.additional_schema());
        for child in children.chain(schema.items.as_deref()).map(Self::of) {
            size.n_schemas += child.n_schemas;
            size.size_bytes += child.size_bytes;
        }
        // Each schema between the root and a rule keeps its own copy of the CEL types of its
        // descendants.
        if size.size_bytes > 0 {
            size.size_bytes += size.n_schemas * TYPE_BYTES;
        }
        size
    }
}
