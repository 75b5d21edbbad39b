//! Ends the watches of a custom kind when its CRD changes, as upstream does. Otherwise a watch
//! would keep the columns and selectable fields that it began with, and the watch of a deleted kind
//! would stay silent until its timeout.

use std::sync::Arc;
use std::task::Poll;

use futures::{FutureExt as _, StreamExt as _, stream};
use kontiki_kinds::Kinds;
use kontiki_scheme::custom::CRD_RESOURCE;
use kontiki_scheme::kind::Kind;
use kontiki_state::Interest;
use tokio::sync::Notify;

use crate::WatchStream;
use crate::server::ApiServer;

/// Whether the CRD of a custom kind is missing from `kinds`, or has a different spec there. A CRD
/// that is being deleted does not count as changed, because watchers must still see the deletion of
/// its objects.
pub fn is_redefined(kind: &Kind, kinds: &Kinds) -> bool {
    let current = kinds.by_path(kind.group(), kind.version(), kind.plural());
    kind.definition().is_some_and(|old| {
        current.and_then(Kind::definition).is_none_or(|new| {
            new.uid != old.uid || (new.generation != old.generation && !new.is_deleting)
        })
    })
}

/// Ends a watch once `end` has completed and no event is ready.
pub fn end_when_idle(
    mut events: WatchStream,
    end: impl Future<Output = ()> + Send + 'static,
) -> WatchStream {
    let mut end = end.boxed();
    let events = stream::poll_fn(move |context| match events.poll_next_unpin(context) {
        Poll::Pending => end.poll_unpin(context).map(|()| None),
        ready => ready,
    });
    events.fuse().boxed()
}

impl ApiServer {
    /// Waits until this replica sees that the CRD of `kind` has changed or is gone.
    pub(crate) async fn redefined(self, kind: Kind) {
        let changed = Arc::new(Notify::new());
        let waker = Arc::clone(&changed);
        let interest = Interest {
            namespace: Some(Arc::from("")),
            name: Some(Arc::from(&**kind.resource())),
            ..Interest::resource(CRD_RESOURCE)
        };
        let _subscription = self.store().subscribe(&interest, Arc::new(move || waker.notify_one()));
        let mut kinds = self.kinds();
        while !is_redefined(&kind, &kinds) {
            drop(kinds);
            changed.notified().await;
            // The snapshot is read directly, because the cache of kinds may be notified later than
            // this task.
            kinds = self.0.kinds.at(&self.store().snapshot());
        }
    }
}
