//! Stores the objects of each release in a Secret of `kube-system`.
//!
//! A Secret is encrypted at rest, which an internal record is not. In `kube-system`, it does not
//! count against the quota of the project's namespace, and the users of that namespace cannot
//! change what the cluster will do in the name of a release's author. The Secrets are written
//! directly to the store, so that old contents do not live on in the history of changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use kontiki_base::resources::SECRETS;
use kontiki_base::status::Status;
use kontiki_registry::header_of;
use kontiki_releases::MAX_CONTENTS_BYTES;
use kontiki_replication::{Lane, ProposeError, ReplicatedStore};
use kontiki_state::quota::Writer;
use kontiki_state::{Key, Object, Op, OpResult, Precondition, Proposal, Snapshot};
use serde_json::json;

use crate::project::timestamp;
use crate::records::unavailable;

const NAMESPACE: &str = "kube-system";
const PREFIX: &str = "kontiki-release-";
/// The label whose value is the namespace of the release.
const LABEL: &str = "kontiki.io/release-namespace";
/// The limit for the contents of all releases in one namespace.
const MAX_NAMESPACE_BYTES: usize = 64 << 20;

fn key(id: &str) -> Key {
    Key::new(SECRETS, NAMESPACE, format!("{PREFIX}{id}"))
}

/// All Secrets that hold contents.
fn all(snapshot: &Snapshot) -> impl Iterator<Item = Arc<Object>> {
    let secrets = snapshot.list(SECRETS, Some(NAMESPACE), Some((NAMESPACE, PREFIX)));
    secrets
        .take_while(|it| it.key.name.starts_with(PREFIX))
        .filter(|it| it.header.label(LABEL).is_some())
}

/// Returns contents in Base64.
pub(crate) fn read(snapshot: &Snapshot, id: &str) -> Option<String> {
    let secret = snapshot.get(&key(id))?.try_value().ok()?;
    Some(secret["data"]["contents"].as_str()?.to_owned())
}

/// Checks that a command has sent valid Base64, because clients could not decode a list of Secrets
/// that has anything else.
pub(crate) fn check(contents: &str) -> Result<(), Status> {
    let digits = contents.trim_end_matches('=');
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
    let is_valid = contents.len().is_multiple_of(4)
        && contents.len() - digits.len() <= 2
        && digits.bytes().all(is_digit);
    if !is_valid || contents.len() > MAX_CONTENTS_BYTES {
        let message = format!("contents: expected at most {MAX_CONTENTS_BYTES} bytes of Base64");
        return Err(Status::bad_request(message));
    }
    Ok(())
}

/// Creates or replaces the contents of a release in `namespace`. If there is no room for them,
/// returns the reason, and the release goes on without contents.
pub(crate) async fn write(
    store: &dyn ReplicatedStore,
    namespace: &str,
    id: &str,
    contents: &str,
    now_unix_ms: u64,
) -> Result<Option<String>, Status> {
    let snapshot = store.store().snapshot();
    let key = key(id);
    let others =
        all(&snapshot).filter(|it| it.header.label(LABEL) == Some(namespace) && it.key != key);
    if others.map(|it| it.size_bytes()).sum::<usize>() + contents.len() > MAX_NAMESPACE_BYTES {
        return Ok(Some(format!(
            "the releases of namespace {namespace} already take up {} MiB",
            MAX_NAMESPACE_BYTES >> 20
        )));
    }
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kontiki.io/release",
        "metadata": {"name": &*key.name, "namespace": NAMESPACE, "uid": id,
            "labels": {LABEL: namespace}, "creationTimestamp": timestamp(now_unix_ms)},
        "data": {"contents": contents},
    });
    let kind = kontiki_kinds::by_resource(SECRETS).expect("Secrets are a built-in kind");
    let header = header_of(kind, &secret);
    let bytes = secret.to_string().into();
    let ops = vec![match snapshot.get(&key) {
        Some(_) => Op::Update { key, pre: Precondition::NONE, header, bytes },
        None => Op::Create { key, header, bytes },
    }];
    let _reservation = match store.store().quota().reserve(&snapshot, &ops, Writer::User) {
        Ok(reservation) => reservation,
        Err(full) => return Ok(Some(Status::from(full).message)),
    };
    drop(snapshot);
    match store.propose(Proposal::batch(ops), Lane::User).await {
        Ok(results) if results.iter().all(OpResult::is_done) => Ok(None),
        Ok(_) => Err(unavailable("the Secret of the release was changed at the same time")),
        Err(error @ ProposeError::DiskFull) => Ok(Some(error.to_string())),
        Err(error) => Err(unavailable(error)),
    }
}

/// The operations that delete all contents except those with the IDs `kept`.
pub(crate) fn deletions(snapshot: &Snapshot, kept: &BTreeSet<&str>) -> Vec<Op> {
    let unused = all(snapshot).filter(|it| !kept.contains(&it.key.name[PREFIX.len()..]));
    let delete = |it: Arc<Object>| Op::Delete {
        key: it.key.clone(),
        pre: Precondition::revision(it.revision),
    };
    unused.map(delete).collect()
}
