//! Creates store operations from changed JSON trees, and retries proposals during an election.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_replication::{Lane, ProposeError};
use kontiki_scheme::kind::{Kind, Subresource};
use kontiki_scheme::managed_fields::Writer;
use kontiki_scheme::stored;
use kontiki_state::{Header, Key, Members, Object, Op, OpResult, Precondition, Proposal};
use serde_json::Value;

use crate::dispatcher::Inner;

/// Field manager of all that agents have written.
const FIELD_MANAGER: &str = "kubelet";

/// Who writes an object of that kind for an agent, at a time as objects spell it.
pub(crate) fn writer<'a>(kind: &'static Kind, now: &'a str) -> Writer<'a> {
    Writer::new(kind, FIELD_MANAGER, now)
}

/// Who writes its status.
pub(crate) fn status_writer<'a>(kind: &'static Kind, now: &'a str) -> Writer<'a> {
    writer(kind, now).to(Some(Subresource::Status))
}

/// A kind that this crate relies on.
pub(crate) fn kind(resource: &str) -> &'static Kind {
    kontiki_kinds::by_resource(resource).expect("the core kinds are served")
}

/// Creates an object.
pub(crate) fn create(kind: &Kind, namespace: &str, name: &str, value: Value) -> Op {
    let key = Key::new(Arc::clone(kind.resource()), namespace, name);
    let header = header(kind, &value);
    Op::Create {
        key,
        header,
        bytes: stored::canonical(value),
    }
}

/// Replaces the very revision that `old` is.
pub(crate) fn update(kind: &Kind, old: &Object, value: Value) -> Op {
    Op::Update {
        key: old.key.clone(),
        pre: this_revision(old),
        header: header(kind, &value),
        bytes: stored::canonical(value),
    }
}

/// The same for a status alone, which neither reads nor changes the spec: about half of a pod goes to the next revision as it
/// is stored. Of the metadata only that may differ which is in no header.
pub(crate) fn update_status(
    kind: &Kind,
    old: &Object,
    mut members: Members<'_>,
    new: &Value,
) -> serde_json::Result<Op> {
    for name in ["metadata", "status"] {
        if let Some(value) = new.get(name) {
            members.set(name, value)?;
        }
    }
    let mut header = old.header.clone();
    for (path, value) in kind.fields(new) {
        if path.starts_with("status.") {
            header.set_field(path, &value);
        }
    }
    Ok(Op::Update {
        key: old.key.clone(),
        pre: this_revision(old),
        header,
        bytes: members.bytes()?,
    })
}

fn this_revision(old: &Object) -> Precondition {
    Precondition {
        uid: Some(Arc::clone(&old.header.uid)),
        revision: Some(old.revision),
    }
}

fn header(kind: &Kind, value: &Value) -> Header {
    let parts = stored::header_of(kind, value);
    let pair = |(name, value): (String, String)| (Arc::from(name), Arc::from(value));
    Header {
        uid: Arc::from(parts.uid),
        labels: parts.labels.into_iter().map(pair).collect(),
        fields: parts.fields.into_iter().map(pair).collect(),
        owners: parts.owners.into_iter().map(Arc::from).collect(),
        deleting: parts.deleting,
    }
}

/// The pause between attempts of what must get through.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(50), Duration::from_secs(5))
}

impl Inner {
    /// Proposes until there is an answer. None: never will be (too large, stopping).
    pub(crate) async fn propose(&self, ops: Vec<Op>, lane: Lane) -> Option<Vec<OpResult>> {
        let mut backoff = backoff();
        let mut proposal = Proposal::batch(ops);
        proposal.id = self.options.random.bits();
        loop {
            match self.backend.propose(proposal.clone(), lane).await {
                Ok(results) => return Some(results),
                Err(error @ ProposeError::TooLarge) => {
                    tracing::error!(%error, n_ops = proposal.ops.len(), "a write for a node has failed");
                    return None;
                }
                Err(ProposeError::Stopping) => return None,
                // Unknown too: preconditions and uids make a second attempt harmless.
                Err(error) => {
                    tracing::debug!(%error, "proposing again");
                    let pause = backoff.next_delay(&*self.options.random);
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_is_written_as_if_the_whole_object_were() {
        let pod = json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "web", "uid": "u", "labels": {"a": "1"},
                "ownerReferences": [{"uid": "o"}]},
            "spec": {"nodeName": "n1", "hostNetwork": true, "containers": [{"name": "\"spec\":{"}]},
            "status": {"phase": "Pending"}});
        let Op::Create { header, bytes, .. } = create(kind("pods"), "default", "web", pod) else {
            panic!("not created");
        };
        let old = Object::new(Key::new("pods", "default", "web"), 7, 7, header, bytes);
        let mut new = old.value();
        new["status"] = json!({"phase": "Running", "podIP": "10.0.0.1"});
        let bytes = old.bytes();
        let members = Members::of(&bytes).unwrap();
        let alone =
            json!({"metadata": members.value("metadata").unwrap(), "status": new["status"]});
        let in_parts = update_status(kind("pods"), &old, members, &alone).unwrap();
        assert_eq!(in_parts, update(kind("pods"), &old, new));
    }
}
