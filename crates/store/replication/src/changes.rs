//! Wakes a task when objects or records in the local store change.

use std::sync::Arc;

use kontiki_base::resources::ResourceId;
use kontiki_state::{Interest, Key, Store, Subscription};
use tokio::sync::Notify;

/// A subscription to changes. It ends when this value is dropped.
pub struct Changes {
    notify: Arc<Notify>,
    _subscriptions: Vec<Subscription>,
}

impl Changes {
    /// Subscribes to all objects of a resource.
    pub fn of_resource(store: &Store, resource: &ResourceId) -> Self {
        Self::new(store, [Interest::resource(resource)])
    }

    /// Subscribes to the objects or records with these keys.
    pub fn of_keys(store: &Store, keys: impl IntoIterator<Item = Key>) -> Self {
        let interests = keys.into_iter().map(|key| Interest {
            namespace: Some(key.namespace),
            name: Some(key.name),
            ..Interest::resource(key.resource)
        });
        Self::new(store, interests)
    }

    fn new(store: &Store, interests: impl IntoIterator<Item = Interest>) -> Self {
        let notify = Arc::new(Notify::new());
        let subscribe = |interest| {
            let notify = notify.clone();
            store.subscribe(&interest, Arc::new(move || notify.notify_one()))
        };
        let _subscriptions = interests.into_iter().map(subscribe).collect();
        Self { notify, _subscriptions }
    }

    /// Waits for a change. Returns at once if there has been one since the previous call.
    pub async fn next(&self) {
        self.notify.notified().await;
    }
}
