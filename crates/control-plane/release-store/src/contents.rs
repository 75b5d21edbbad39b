//! Stores the objects of each release in a Secret of `kube-system`.
//!
//! A Secret is encrypted at rest, which an internal record is not. In `kube-system`, it does not
//! count against the quota of the project's namespace, and the users of that namespace cannot
//! change what the cluster will do in the name of a release's author. The server writes the Secrets
//! in its own name, so old contents do not live on in the history of changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use kontiki_apiserver::{ApiServer, Target, WriteOptions, server_context};
use kontiki_base::resources::SECRETS;
use kontiki_base::status::{Reason, Status};
use kontiki_state::{Key, Object, Op, Precondition, Snapshot};
use serde_json::json;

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

/// Creates or replaces the contents of a release in `namespace`. If they are refused, for example
/// for lack of room, returns the reason, and the release goes on without contents.
pub(crate) async fn write(
    api: &ApiServer,
    namespace: &str,
    id: &str,
    contents: &str,
) -> Result<Option<String>, Status> {
    let snapshot = api.store().snapshot();
    let key = key(id);
    let others =
        all(&snapshot).filter(|it| it.header.label(LABEL) == Some(namespace) && it.key != key);
    if others.map(|it| it.size_bytes()).sum::<usize>() + contents.len() > MAX_NAMESPACE_BYTES {
        return Ok(Some(format!(
            "the releases of namespace {namespace} already take up {} MiB",
            MAX_NAMESPACE_BYTES >> 20
        )));
    }
    let exists = snapshot.get(&key).is_some();
    drop(snapshot);

    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kontiki.io/release",
        "metadata": {"name": &*key.name, "labels": {LABEL: namespace}},
        "data": {"contents": contents},
    });
    let kind = kontiki_kinds::by_resource(SECRETS).expect("Secrets are a built-in kind");
    let context = server_context();
    let options = WriteOptions::default();
    let written = if exists {
        let target = Target::object(kind, NAMESPACE, &*key.name);
        api.update(&context, &target, secret.into(), &options).boxed().await
    } else {
        let target = Target::collection(kind, NAMESPACE);
        api.create(&context, &target, secret.into(), &options).boxed().await
    };
    let Err(status) = written else { return Ok(None) };
    match status.reason {
        // The command repeats its request after these errors.
        Reason::ServiceUnavailable | Reason::Timeout | Reason::TooManyRequests => Err(status),
        Reason::AlreadyExists | Reason::Conflict => Err(unavailable(status.message)),
        _ => Ok(Some(format!("its Secret was refused: {}", status.message))),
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
