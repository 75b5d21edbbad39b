//! Limits how many images each namespace pulls at a time. There is no limit for the whole node,
//! because one namespace with a slow registry could then block the pulls of all other namespaces.

use kontiki_base::keyed_semaphore::KeyedSemaphore;
use tokio::sync::OwnedSemaphorePermit;

/// How many missing images the pods of one namespace may pull at a time.
pub(super) const PULLS_PER_NAMESPACE: usize = 8;
/// The lower limit that applies if the container engine downloads only a few layers at a time
/// (usually three) across all pulls. Such an engine serves pulls in order, so a long queue from one
/// namespace would delay the pulls of other namespaces.
pub(super) const PULLS_WITH_FEW_DOWNLOADS: usize = 2;

#[derive(Default)]
pub(super) struct PullSlots {
    by_namespace: KeyedSemaphore<String, PULLS_PER_NAMESPACE>,
    with_few_downloads: KeyedSemaphore<String, PULLS_WITH_FEW_DOWNLOADS>,
    /// A lock for each pair of namespace and image. Only the pod that has the lock may take a slot.
    turns: KeyedSemaphore<(String, String), 1>,
}

impl PullSlots {
    /// Waits for a free slot of the namespace. Pods that need the same image first queue behind
    /// each other, so that together they take one slot. `download_slots` is the engine's limit on
    /// concurrent downloads, if it has one.
    pub(super) async fn acquire(
        &self,
        namespace: &str,
        reference: &str,
        download_slots: Option<usize>,
    ) -> [OwnedSemaphorePermit; 2] {
        let turn = self.turns.acquire((namespace.into(), reference.into())).await;
        let slot = if download_slots.is_some_and(|slots| slots <= PULLS_PER_NAMESPACE) {
            self.with_few_downloads.acquire(namespace.into()).await
        } else {
            self.by_namespace.acquire(namespace.into()).await
        };
        [slot, turn]
    }
}
