//! Sends the requests that controllers make to other APIs, such as metrics. Keys that need the same
//! response share one request, and the response is cached for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use kontiki_controllers::{ApiRequest, ApiResponse, ApiResponses};
use serde_json::Value;

use super::WorkItem;
use crate::ApiClient;

/// The maximum number of requests in flight.
const MAX_IN_FLIGHT: usize = 256;
/// A namespace may have this many requests in flight for each free slot. One namespace can
/// therefore use three quarters of the slots that the other namespaces leave.
const MAX_HELD_PER_FREE: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long responses are cached. This is longer than any controller considers them fresh.
const CACHE_TTL_MS: u64 = 60_000;

pub(super) type Body = Result<Arc<Value>, String>;

#[derive(Default)]
pub(super) struct RequestCache {
    pub(super) responses: ApiResponses,
    waiting: BTreeMap<ApiRequest, Vec<WorkItem>>,
    in_flight: FuturesUnordered<BoxFuture<'static, (ApiRequest, Body)>>,
}

/// Whether a request has to wait for one in flight: an identical one, or another CSI call for the
/// same object. This keeps a volume from being detached from a node while it is being attached
/// there.
fn waits_for(request: &ApiRequest, sent: &ApiRequest) -> bool {
    let are_calls = request.body.is_some() && sent.body.is_some() && !request.is_patch();
    request == sent || (are_calls && request.query == sent.query)
}

impl RequestCache {
    /// Sends a request for a key, or makes the key wait for the response to an identical one.
    /// Returns false if too many requests are in flight.
    pub(super) fn send(
        &mut self,
        client: &ApiClient,
        request: ApiRequest,
        item: &WorkItem,
    ) -> bool {
        let mut pending = self.waiting.iter_mut();
        if let Some((_, waiting)) = pending.find(|(sent, _)| waits_for(&request, sent)) {
            if !waiting.contains(item) {
                waiting.push(item.clone());
            }
            return true;
        }
        let senders = self.waiting.values().filter_map(|items| items.first());
        let n_held = senders.filter(|(_, key)| key.namespace == item.1.namespace).count();
        if n_held >= (MAX_IN_FLIGHT - self.in_flight.len()) * MAX_HELD_PER_FREE {
            return false;
        }
        let in_flight = client(request.clone());
        self.waiting.insert(request.clone(), vec![item.clone()]);
        self.in_flight.push(Box::pin(async move {
            let body = tokio::time::timeout(TIMEOUT, in_flight).await;
            let timed_out = |_| Err("the request timed out".to_owned());
            (request, body.unwrap_or_else(timed_out))
        }));
        true
    }

    /// Waits for the next response. Returns `None` if no request is in flight.
    pub(super) async fn next(&mut self) -> Option<(ApiRequest, Body)> {
        self.in_flight.next().await
    }

    /// Caches a response, and returns the work items that waited for it.
    pub(super) fn take(&mut self, request: ApiRequest, body: Body, now_ms: u64) -> Vec<WorkItem> {
        let waiting = self.waiting.remove(&request).unwrap_or_default();
        self.responses.retain(|_, response| response.at_ms + CACHE_TTL_MS > now_ms);
        let response = ApiResponse { at_ms: now_ms, body };
        self.responses.insert(request, response);
        waiting
    }
}

#[cfg(test)]
mod tests {
    use kontiki_controllers::WorkKey;

    use super::*;

    #[test]
    fn unanswered_requests_of_a_namespace_leave_room_for_others() {
        let client: ApiClient = Arc::new(|_| Box::pin(std::future::pending()));
        let mut cache = RequestCache::default();
        let n_sent = ["red", "blue"].map(|namespace| {
            let send = |idx: &usize| {
                let path = format!("/{namespace}/{idx}");
                let request = ApiRequest { path, query: Vec::new(), body: None };
                cache.send(&client, request, &(0, WorkKey::new(namespace, "web")))
            };
            (0..MAX_IN_FLIGHT).filter(send).count()
        });
        assert_eq!(n_sent, [192, 48]);
    }
}
