//! Turns the writes of a plan into operations on the store, with the same effects as a request to the API: uid, defaults,
//! generation, grace period, finalizers, managed fields, and the addresses of Services.
//!
//! There are two steps, with the API server's admission between them: `draft` completes the objects that are created, `settle`
//! makes operations of the admitted writes. Both are pure: time, uids and name suffixes come from a `Stamp`. The manager and
//! the tests use the same code.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_apimachinery::meta::{Meta, remove_finalizer};
use kontiki_apimachinery::time;
use kontiki_base::limits;
use kontiki_base::random::uuid;
use kontiki_kinds::Kinds;
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_scheme::managed_fields::Writer;
use kontiki_scheme::{deletion, stored};
use kontiki_state::{Header, Key, Object, Op, Precondition, Snapshot};
use serde_json::{Value, json};

mod draft;
mod failure;

pub use draft::{Drafts, draft};
pub use failure::REPLICA_FAILURE;

use crate::hash::ALPHABET;
use crate::plan::{Announcement, EventNote, Propagation, Write};

/// Length of generated suffixes.
const SUFFIX: usize = 5;
/// Bytes and number of one plan's operations. The rest of a proposal is for what admission adds to them.
const PLAN_BYTES: usize = limits::PROPOSAL_BYTES / 8 * 7;
const PLAN_OPS: usize = limits::PROPOSAL_OPS / 8 * 7;
// Two objects that change together always fit.
const _: () = assert!(2 * limits::OBJECT_BYTES < PLAN_BYTES);
/// Claims on addresses, as the API server keeps them: by address, each with its Service's name.
const CLAIMED_IPS: &str = "clusterips.internal";
const CLAIMED_PORTS: &str = "nodeports.internal";

/// What pure code cannot know.
pub struct Stamp<'a> {
    /// Now.
    pub now_ms: u64,
    /// 64 random bits.
    pub bits: &'a mut dyn FnMut() -> u64,
}

impl Stamp<'_> {
    fn uid(&mut self) -> String {
        uuid((self.bits)(), (self.bits)())
    }

    fn suffix(&mut self) -> String {
        let letter = |_| ALPHABET[((self.bits)() % ALPHABET.len() as u64) as usize] as char;
        (0..SUFFIX).map(letter).collect()
    }
}

/// A plan's writes as operations.
#[derive(Debug, Default)]
pub struct Committed {
    /// In order.
    pub ops: Vec<Op>,
    /// Events that go with creations, and the index of their operation.
    pub announced: Vec<(usize, EventNote)>,
    /// Creations that admission refused, in words.
    pub refused: Vec<String>,
    /// Events about those.
    pub complaints: Vec<EventNote>,
    /// One proposal does not take all that was planned: the next reconcile finds the rest again.
    pub is_cut: bool,
    size_bytes: usize,
}

impl Committed {
    /// Adds the operations of one write if all of them fit. The first write is always added.
    fn take(&mut self, ops: Vec<Op>, announce: Option<Announcement>) -> bool {
        let size_bytes = self.size_bytes + ops.iter().map(Op::size_bytes).sum::<usize>();
        let is_too_much = size_bytes > PLAN_BYTES || self.ops.len() + ops.len() > PLAN_OPS;
        if is_too_much && !self.ops.is_empty() {
            return false;
        }
        let note = announce.map(|announce| announce.note);
        let note = note.filter(|note| !note.message.is_empty());
        if let (Some(mut note), Some(op)) = (note, ops.first()) {
            note.message = note.message.replacen("{}", &op.key().name, 1);
            self.announced.push((self.ops.len(), note));
        }
        self.size_bytes = size_bytes;
        self.ops.extend(ops);
        true
    }
}

/// Operations for `writes` of the field manager `manager`. Of two writes to one object the later is left for the next
/// reconcile, and so are the last of more than one proposal takes.
pub fn commit(
    kinds: &Kinds,
    snapshot: &Snapshot,
    writes: Vec<Write>,
    manager: &str,
    stamp: &mut Stamp<'_>,
) -> Committed {
    let drafts = draft(kinds, snapshot, writes, manager, stamp);
    settle(kinds, snapshot, drafts, manager, stamp.now_ms)
}

/// The second step: operations of what was drafted.
pub fn settle(
    kinds: &Kinds,
    snapshot: &Snapshot,
    mut drafts: Drafts,
    manager: &str,
    now_ms: u64,
) -> Committed {
    let unnoted = std::mem::take(&mut drafts.unnoted);
    let is_note =
        |write: &Write| matches!(write, Write::Update { key, .. } if unnoted.contains(key));
    drafts.writes.retain(|write| !is_note(write));
    if let Some((about, why)) = drafts.failing.take() {
        let now = time::rfc3339(now_ms);
        failure::note(snapshot, &mut drafts.writes, &about, &why, &now);
    }
    let mut committed = Committed {
        refused: drafts.refused,
        complaints: drafts.complaints,
        is_cut: drafts.is_cut,
        ..Committed::default()
    };
    let mut written = BTreeSet::new();
    for write in drafts.writes {
        if let Write::Update { key, .. } | Write::Delete { key, .. } = &write
            && !written.insert(key.clone())
        {
            continue;
        }
        let (ops, announce) = operations(kinds, snapshot, write, manager, now_ms);
        if !committed.take(ops, announce) {
            committed.is_cut = true;
            break;
        }
    }
    committed
}

/// The operations of one write, which are none if its kind or its object is gone; and what to announce about it.
fn operations(
    kinds: &Kinds,
    snapshot: &Snapshot,
    write: Write,
    manager: &str,
    now_ms: u64,
) -> (Vec<Op>, Option<Announcement>) {
    match write {
        Write::Create {
            resource,
            object,
            announce,
            ..
        } => {
            let kind = kinds.by_resource(&resource);
            let ops = kind.map(|kind| create(kind, object));
            (ops.unwrap_or_default(), announce)
        }
        Write::Update {
            key,
            revision,
            object,
            status_only,
        } => {
            let now = time::rfc3339(now_ms);
            let pre = Precondition::revision(revision);
            let ops = kinds.by_resource(&key.resource).map(|kind| {
                let writer = Writer::new(kind, manager, &now);
                update(snapshot, &key, writer, pre, object, status_only)
            });
            (ops.unwrap_or_default(), None)
        }
        Write::Delete {
            key,
            uid,
            revision,
            grace_seconds,
            propagation,
            releases,
        } => {
            let wanted = snapshot.get(&key).filter(|object| {
                object.header.uid == uid && revision.is_none_or(|it| it == object.revision)
            });
            let how = (grace_seconds, propagation, releases);
            let ops = wanted.map(|object| delete(kinds, &object, how, now_ms));
            (ops.unwrap_or_default(), None)
        }
    }
}

/// The state's header of an object.
pub fn header_of(kind: &Kind, object: &Value) -> Header {
    let parts = stored::header_of(kind, object);
    let shared = |pairs: Vec<(String, String)>| {
        pairs
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    };
    Header {
        uid: parts.uid.into(),
        labels: shared(parts.labels),
        fields: shared(parts.fields),
        owners: parts.owners.into_iter().map(Arc::from).collect(),
        deleting: parts.deleting,
    }
}

/// Operations that make a drafted object.
fn create(kind: &Kind, mut object: Value) -> Vec<Op> {
    // Not earlier: a Job's labels carry its uid and its name.
    kind.prepare_create(&mut object);
    let meta = Meta::of(&object);
    let key = Key::new(kind.resource().clone(), meta.namespace(), meta.name());
    let header = header_of(kind, &object);
    let owner = json!({"service": format!("{}/{}", key.namespace, key.name)}).to_string();
    let claimed = claims(&key, &object)
        .into_iter()
        .map(|(resource, claim)| Op::Create {
            key: Key::new(resource, "", claim),
            header: Header {
                uid: header.uid.clone(),
                ..Header::default()
            },
            bytes: Bytes::from(owner.clone()),
        });
    let mut ops: Vec<Op> = claimed.collect();
    let bytes = stored::canonical(object);
    ops.insert(0, Op::Create { key, header, bytes });
    ops
}

fn update(
    snapshot: &Snapshot,
    key: &Key,
    writer: Writer<'_>,
    pre: Precondition,
    mut object: Value,
    status_only: bool,
) -> Vec<Op> {
    let (kind, Some(current)) = (writer.kind(), snapshot.get(key)) else {
        return Vec::new();
    };
    if deletion::is_finished(&object) {
        return remove(&current, pre);
    }
    let counts = !status_only && kind.counts_generation();
    if counts || Meta::of(&object).is_tracked() {
        let old = current.value();
        if status_only {
            let writer = writer.to(Some(Subresource::Status));
            writer.update(Some(&old), &mut object);
        } else {
            writer.update_parts(&old, &mut object);
        }
        if counts {
            kind.count_generation(&mut object, &old);
        }
    }
    let header = header_of(kind, &object);
    vec![Op::Update {
        key: key.clone(),
        pre,
        header,
        bytes: stored::canonical(object),
    }]
}

/// What the API's delete would do, with this grace and propagation, and without a finalizer.
fn delete(
    kinds: &Kinds,
    object: &Object,
    (grace, propagation, releases): (Option<i64>, Propagation, Option<&str>),
    now_ms: u64,
) -> Vec<Op> {
    let Some(kind) = kinds.by_resource(&object.key.resource) else {
        return Vec::new();
    };
    let old = object.value();
    let mut new = old.clone();
    if let Some(finalizer) = releases {
        remove_finalizer(&mut new, finalizer);
    }
    // Most controllers name no propagation, which is `Background`. As upstream, the finalizers of the object then decide.
    if !object.header.deleting && propagation != Propagation::Background {
        deletion::set_propagation(&mut new, propagation);
    }
    deletion::mark(kind, &mut new, grace, now_ms);
    let pre = Precondition::revision(object.revision);
    if deletion::is_finished(&new) {
        return remove(object, pre);
    }
    if new == old {
        return Vec::new();
    }
    let header = header_of(kind, &new);
    vec![Op::Update {
        key: object.key.clone(),
        pre,
        header,
        bytes: stored::canonical(new),
    }]
}

fn remove(object: &Object, pre: Precondition) -> Vec<Op> {
    let mut ops = vec![Op::Delete {
        key: object.key.clone(),
        pre,
    }];
    for (resource, claim) in claims(&object.key, &object.value()) {
        let pre = Precondition::uid(object.header.uid.clone());
        ops.push(Op::Delete {
            key: Key::new(resource, "", claim),
            pre,
        });
    }
    ops
}

/// The addresses that a Service holds.
fn claims(key: &Key, service: &Value) -> Vec<(&'static str, String)> {
    if &*key.resource != "services" {
        return Vec::new();
    }
    let spec = &service["spec"];
    let ips = spec["clusterIPs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let ips = ips.filter(|ip| !ip.is_empty() && *ip != "None");
    let ports = spec["ports"].as_array().into_iter().flatten();
    let node_ports = ports
        .filter_map(|port| port["nodePort"].as_u64())
        .filter(|port| *port > 0);
    let health = spec["healthCheckNodePort"]
        .as_u64()
        .filter(|port| *port > 0);
    let node_ports: BTreeSet<u64> = node_ports.chain(health).collect();
    let ips = ips.map(|ip| (CLAIMED_IPS, ip.to_owned()));
    ips.chain(
        node_ports
            .into_iter()
            .map(|port| (CLAIMED_PORTS, port.to_string())),
    )
    .collect()
}
