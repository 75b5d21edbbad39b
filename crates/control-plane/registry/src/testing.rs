//! Puts fixtures into a store without validation, for tests of the crates above.

use std::sync::Arc;

use futures::FutureExt as _;
use kontiki_base::random::SeededRandom;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Op, Precondition, Revision, Snapshot};
use serde_json::Value;

use crate::encoding::{canonical_json, header_of, key_of};
use crate::{Actor, AdmitAll, Component, Registry};

/// The operation that stores `object` exactly as it is.
pub fn create_op(kind: &Kind, object: Value) -> Op {
    Op::Create {
        key: key_of(kind, &object),
        header: header_of(kind, &object),
        bytes: canonical_json(object),
    }
}

/// The operation that replaces the object at `revision` with exactly `object`.
pub fn update_op(kind: &Kind, revision: Revision, object: Value) -> Op {
    Op::Update {
        key: key_of(kind, &object),
        pre: Precondition::revision(revision),
        header: header_of(kind, &object),
        bytes: canonical_json(object),
    }
}

/// A component without admission plugins. Its uids and generated names depend on `seed`.
pub fn component(snapshot: &Snapshot, now_ms: u64, seed: u64, actor: Actor) -> Component {
    let registry = Registry::new(snapshot.clone(), now_ms, Arc::new(SeededRandom::new(seed)));
    Component::new(registry, actor, Arc::new(AdmitAll))
}

/// A component that stands in for a user, and may write incomplete fixtures.
pub fn fixture_writer(snapshot: &Snapshot, now_ms: u64, seed: u64) -> Component {
    let mut user = component(
        snapshot,
        now_ms,
        seed,
        Actor::Controller { name: "test", field_manager: "kubectl" },
    );
    user.registry.validates = false;
    user
}

/// The result of a write that no admission plugin delays.
pub fn ready<T>(write: impl Future<Output = T>) -> T {
    write.now_or_never().expect("the write waits for an admission plugin")
}
