//! A watch channel that wakes its receivers in the order in which they began to wait.
//!
//! tokio's watch channel spreads waiting receivers over several lists at random, from a generator
//! that cannot be seeded. With it, two simulations of the same seed would diverge. This channel
//! stores its value in tokio's, but waits on a single list.

use std::sync::Arc;

use openraft::async_runtime::Watch;
use openraft::async_runtime::watch::{RecvError, SendError, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use tokio::sync::{Notify, watch};
use tokio::task::coop::cooperative;

pub(crate) struct Sender<T> {
    value: watch::Sender<T>,
    /// Declared after `value`, so that receivers find the channel closed when this is dropped.
    waiting: WakeOnDrop,
}

#[derive(Clone, Default)]
struct WakeOnDrop(Arc<Notify>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

pub(crate) struct Receiver<T> {
    value: watch::Receiver<T>,
    waiting: Arc<Notify>,
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: watch::Sender::new(value), waiting: WakeOnDrop::default() }
    }

    pub(crate) fn borrow(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    pub(crate) fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), waiting: Arc::clone(&self.waiting.0) }
    }

    /// A plain tokio receiver, for other crates. Several of these are woken in random order.
    pub(crate) fn subscribe_unordered(&self) -> watch::Receiver<T> {
        self.value.subscribe()
    }

    pub(crate) fn send_replace(&self, value: T) -> T {
        let previous = self.value.send_replace(value);
        self.waiting.0.notify_waiters();
        previous
    }

    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.waiting.0.notify_waiters();
        }
        is_modified
    }
}

impl<T> Receiver<T> {
    pub(crate) fn borrow(&self) -> watch::Ref<'_, T> {
        self.value.borrow()
    }

    pub(crate) fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.value.borrow_and_update()
    }

    pub(crate) fn mark_changed(&mut self) {
        self.value.mark_changed();
    }

    /// Waits for a value that this receiver has not seen. Fails if there is none and all senders
    /// are gone.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        cooperative(async {
            loop {
                // Created before the check, so that a change in between is not missed.
                let woken = self.waiting.notified();
                match self.value.has_changed() {
                    Ok(false) => woken.await,
                    Ok(true) => {
                        self.value.mark_unchanged();
                        return Ok(());
                    }
                    Err(_) if self.value.borrow_and_update().has_changed() => return Ok(()),
                    Err(_) => return Err(RecvError(())),
                }
            }
        })
        .await
    }

    /// Waits for a value that meets a condition, and returns a copy of it.
    pub(crate) async fn wait_for(
        &mut self,
        mut condition: impl FnMut(&T) -> bool,
    ) -> Result<T, RecvError>
    where
        T: Copy,
    {
        loop {
            let value = *self.borrow_and_update();
            if condition(&value) {
                return Ok(value);
            }
            self.changed().await?;
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), waiting: self.waiting.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), waiting: Arc::clone(&self.waiting) }
    }
}

/// Plugs this channel into openraft's `AsyncRuntime`.
pub(crate) struct OrderedWatch;

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender::new(value);
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.value.send(value).map_err(|error| SendError(error.0))?;
        self.waiting.0.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        Sender::send_if_modified(self, modify)
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Sender::subscribe(self)
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        Receiver::changed(self).await
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        Receiver::borrow_and_update(self)
    }
}

#[cfg(test)]
mod tests {
    use futures::stream::FuturesUnordered;
    use futures::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn receivers_wake_in_the_order_in_which_they_waited() {
        let sender = Sender::new(false);
        let wait = |position| {
            let mut receiver = sender.subscribe();
            async move { receiver.changed().await.map(|()| position).unwrap() }
        };
        let mut waiting: FuturesUnordered<_> = (0..32).map(wait).collect();
        assert!(futures::poll!(waiting.next()).is_pending());
        sender.send_replace(true);
        assert_eq!(waiting.collect::<Vec<_>>().await, Vec::from_iter(0..32));
    }

    #[tokio::test]
    async fn the_last_value_is_delivered_before_the_channel_closes() {
        let sender = Sender::new(0);
        let mut receiver = sender.subscribe();
        assert!(receiver.changed().now_or_never().is_none());
        sender.send_replace(1);
        drop(sender);
        assert!(receiver.changed().await.is_ok());
        assert_eq!(*receiver.borrow(), 1);
        assert!(receiver.changed().await.is_err());
    }

    #[tokio::test]
    async fn dropping_the_last_sender_wakes_a_waiting_receiver() {
        let sender = Sender::new(0);
        let other = sender.clone();
        let mut receiver = sender.subscribe();
        let mut waiting = FuturesUnordered::from_iter([receiver.changed()]);
        drop(sender);
        assert!(futures::poll!(waiting.next()).is_pending());
        drop(other);
        assert!(waiting.next().now_or_never().flatten().unwrap().is_err());
    }
}
