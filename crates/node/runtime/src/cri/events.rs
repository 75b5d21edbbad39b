//! Streams the events of containers and sandboxes from containerd. Container logs are also rotated
//! here, for as long as the stream has a listener.

use std::collections::HashMap;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use http::uri::PathAndQuery;
use kontiki_base::task::{TaskKind, spawn};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic_prost::ProstCodec;

use super::connection::{Connection, request};
use super::inspect::{Selector, selector};
use super::messages::{ContainerEventResponse, ContainerEventType, GET_CONTAINER_EVENTS};
use super::{Cri, logs};
use crate::{Event, EventKind, Result, labels};

/// The stream ends if its reader is this many events behind, because containerd would stop all
/// work on containers to wait for it.
const MAX_QUEUED_EVENTS: usize = 4096;

impl Cri {
    pub(super) async fn events_inner(
        &self,
        labels: Vec<(&'static str, String)>,
    ) -> Result<BoxStream<'static, Event>> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_EVENTS);
        let connection = self.connection.clone();
        let selector = selector(labels);
        let log_dir = self.config.log_dir.clone();
        // containerd only responds with the first event, so the call cannot be awaited here. It
        // keeps the events that happen while it has no subscriber.
        drop(spawn(TaskKind::Agent, async move {
            tokio::select! {
                () = sender.closed() => {}
                () = logs::rotate_periodically(&connection, &log_dir, &selector) => {}
                result = forward(&connection, &selector, &sender) => {
                    if let Err(error) = result {
                        tracing::debug!(%error, "failed to read containerd's events");
                    }
                }
            }
        }));
        self.version().await?;
        Ok(ReceiverStream::new(receiver).boxed())
    }
}

async fn forward(
    connection: &Connection,
    selector: &Selector,
    sender: &mpsc::Sender<Event>,
) -> Result<()> {
    let path = PathAndQuery::from_static(GET_CONTAINER_EVENTS);
    let codec = ProstCodec::<(), ContainerEventResponse>::default();
    let mut grpc = connection.grpc().await?;
    let mut messages = grpc.server_streaming(request(()), path, codec).await?.into_inner();
    let mut pod_uids = HashMap::new();
    while let Some(message) = messages.message().await? {
        if let Some(event) = convert(message, selector, &mut pod_uids)
            && sender.try_send(event).is_err()
        {
            break;
        }
    }
    Ok(())
}

/// `pod_uids` remembers the pods of the ids in earlier events, because the event of a removal lacks
/// the status with the labels.
fn convert(
    message: ContainerEventResponse,
    selector: &Selector,
    pod_uids: &mut HashMap<String, String>,
) -> Option<Event> {
    let kind = match message.container_event_type() {
        ContainerEventType::Created => None,
        ContainerEventType::Started => Some(EventKind::Started),
        ContainerEventType::Stopped => Some(EventKind::Died),
        ContainerEventType::Deleted => Some(EventKind::Removed),
    };
    let id = message.container_id;
    let own = message.containers_statuses.into_iter().find(|it| it.id == id).map(|it| it.labels);
    let pod_uid = own
        .or(message.pod_sandbox_status.map(|it| it.labels))
        .filter(|labels| selector.iter().all(|(name, value)| labels.get(name) == Some(value)))
        .and_then(|mut labels| labels.remove(labels::POD_UID));
    let pod_uid = pod_uids.remove(&id).or(pod_uid)?;
    if kind != Some(EventKind::Removed) {
        pod_uids.insert(id.clone(), pod_uid.clone());
    }
    Some(Event { id, pod_uid, kind: kind? })
}
