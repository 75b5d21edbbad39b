//! Lists sandboxes and containers, even if the list is too large for one CRI message.
//!
//! CRI returns a whole list in one message, including all annotations, and a message is limited to
//! 16 MiB. A few dozen pods can exceed that limit. In that case, the ids are read from containerd's
//! directories, and each sandbox or container is requested separately. Those that have stopped
//! never change, so they are cached.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::connection::Connection;
use super::inspect::{Selector, container_status, is_id};
use super::messages::{
    Container, ContainerFilter, ContainerState, LIST_CONTAINERS, LIST_POD_SANDBOX,
    ListContainersRequest, ListContainersResponse, ListPodSandboxRequest, ListPodSandboxResponse,
    POD_SANDBOX_STATUS, PodSandbox, PodSandboxFilter, PodSandboxState, PodSandboxStatusRequest,
    PodSandboxStatusResponse,
};
use super::{CALL_TIMEOUT, features, file_error, if_found, records};
use crate::{Result, labels};

/// How long to wait before requesting a whole list again after it was too large. A failed attempt
/// is expensive, because containerd encodes the whole list before it fails.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
const CONCURRENT_REQUESTS: usize = 4;

#[derive(Default)]
pub(super) struct Lists {
    sandboxes: List<PodSandbox>,
    containers: List<Container>,
}

#[derive(Default)]
struct List<T> {
    overflowed_at: Mutex<Option<Instant>>,
    /// The items that have ended, by id. Empty while the list fits into a message.
    ended: tokio::sync::Mutex<HashMap<String, T>>,
}

trait Item: Clone + Send + Sync {
    /// The subdirectory of the CRI plugin's root directory that has one entry for each item.
    const DIRECTORY: &str;

    fn get(connection: &Connection, id: &str) -> impl Future<Output = Result<Self>> + Send;
    fn labels(&self) -> &Selector;
    fn has_ended(&self) -> bool;
}

pub(super) async fn list_sandboxes(
    connection: &Connection,
    selector: Selector,
) -> Result<Vec<PodSandbox>> {
    let filter = Some(PodSandboxFilter { label_selector: selector.clone() });
    let whole = async {
        let request = ListPodSandboxRequest { filter };
        let found: ListPodSandboxResponse =
            connection.call(LIST_POD_SANDBOX, request, CALL_TIMEOUT).await?;
        Ok(found.items)
    };
    connection.lists.sandboxes.get(connection, &selector, whole).await
}

pub(super) async fn list_containers(
    connection: &Connection,
    filter: ContainerFilter,
) -> Result<Vec<Container>> {
    let request = ListContainersRequest { filter: Some(filter.clone()) };
    let whole = async {
        let found: ListContainersResponse =
            connection.call(LIST_CONTAINERS, request, CALL_TIMEOUT).await?;
        Ok::<_, Status>(found.containers)
    };
    if !filter.pod_sandbox_id.is_empty() {
        // Requesting each container separately cannot work for this filter, because the status of a
        // container does not say which sandbox it belongs to.
        return Ok(whole.await?);
    }
    connection.lists.containers.get(connection, &filter.label_selector, whole).await
}

impl<T: Item> List<T> {
    async fn get(
        &self,
        connection: &Connection,
        selector: &Selector,
        whole: impl Future<Output = std::result::Result<Vec<T>, Status>>,
    ) -> Result<Vec<T>> {
        let is_of_one_pod = selector.contains_key(labels::POD_UID);
        let overflowed_at = if is_of_one_pod { None } else { *self.overflowed_at.lock() };
        if overflowed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL) {
            match whole.await {
                // `ResourceExhausted` comes from containerd's size limit, and `OutOfRange` comes
                // from the size limit of this gRPC client.
                Err(it) if matches!(it.code(), Code::ResourceExhausted | Code::OutOfRange) => {
                    *self.overflowed_at.lock() = Some(Instant::now());
                }
                result => {
                    if overflowed_at.is_some() {
                        *self.overflowed_at.lock() = None;
                        *self.ended.lock().await = HashMap::new();
                    }
                    return Ok(result?);
                }
            }
        }
        self.get_one_by_one(connection, selector).await
    }

    async fn get_one_by_one(&self, connection: &Connection, selector: &Selector) -> Result<Vec<T>> {
        let dir = features::fetch(connection).await?.config.root_dir.join(T::DIRECTORY);
        let is_selected =
            |item: &T| selector.iter().all(|(name, value)| item.labels().get(name) == Some(value));
        let mut ended = self.ended.lock().await;
        let mut ids = read_ids(&dir).await.map_err(|error| file_error(&dir, &error))?;
        ended.retain(|id, _| ids.remove(id));
        let mut items: Vec<T> = ended.values().filter(|it| is_selected(it)).cloned().collect();
        // An item that is being created or removed has a directory, but no status.
        let get =
            |id: String| async move { if_found(T::get(connection, &id).await).map(|it| (id, it)) };
        let mut found = stream::iter(ids).map(get).buffer_unordered(CONCURRENT_REQUESTS);
        while let Some((id, item)) = found.try_next().await? {
            ended.extend(item.clone().filter(T::has_ended).map(|it| (id, it)));
            items.extend(item.filter(is_selected));
        }
        Ok(items)
    }
}

async fn read_ids(dir: &Path) -> std::io::Result<HashSet<String>> {
    let mut entries = tokio::fs::read_dir(dir).await?;
    let mut ids = HashSet::new();
    while let Some(entry) = entries.next_entry().await? {
        ids.extend(entry.file_name().into_string().ok().filter(|name| is_id(name)));
    }
    Ok(ids)
}

impl Item for PodSandbox {
    const DIRECTORY: &str = "sandboxes";

    async fn get(connection: &Connection, id: &str) -> Result<Self> {
        let request = PodSandboxStatusRequest { pod_sandbox_id: id.into(), verbose: false };
        let found: PodSandboxStatusResponse =
            connection.unary(POD_SANDBOX_STATUS, request, CALL_TIMEOUT).await?;
        let mut it =
            found.status.ok_or_else(|| crate::Error::NotFound(format!("no such sandbox: {id}")))?;
        it.annotations.retain(|name, _| name == records::RECORD);
        Ok(Self { id: it.id, state: it.state, labels: it.labels, annotations: it.annotations })
    }

    fn labels(&self) -> &Selector {
        &self.labels
    }

    fn has_ended(&self) -> bool {
        self.state() == PodSandboxState::NotReady
    }
}

impl Item for Container {
    const DIRECTORY: &str = "containers";

    async fn get(connection: &Connection, id: &str) -> Result<Self> {
        let it = container_status(connection, id).await?;
        Ok(Self {
            id: it.id,
            state: it.state,
            labels: it.labels,
            annotations: it.annotations,
            image_ref: it.image_ref,
            image_id: it.image_id,
        })
    }

    fn labels(&self) -> &Selector {
        &self.labels
    }

    fn has_ended(&self) -> bool {
        self.state() == ContainerState::Exited
    }
}
