//! The queue of readers. It wakes the task that serves them for the first reader, and once there
//! are enough for a round. Waking it every time would cost a system call per read.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_base::limits;
use kontiki_replication::ReadError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::proposer::pacer::{Backlog, Pace, Pacer};

/// Capacity of the queue, and the maximum number of readers in a round. If the queue is full,
/// readers wait to enter it.
const CAPACITY: usize = 1024;
/// A threshold that the queue's length never reaches.
const NEVER: usize = usize::MAX;

/// A caller of `read_barrier`.
pub(super) struct Reader {
    pub deadline: Instant,
    pub response: oneshot::Sender<Result<(), ReadError>>,
}

struct WakeThreshold {
    /// The length of the queue at which the next round has enough readers.
    length: AtomicUsize,
    reached: Notify,
}

#[derive(Clone)]
pub(crate) struct Sender {
    readers: mpsc::Sender<Reader>,
    threshold: Arc<WakeThreshold>,
}

pub(crate) struct Receiver {
    readers: mpsc::Receiver<Reader>,
    threshold: Arc<WakeThreshold>,
    /// Paces the rounds, with each reader counted as a write.
    pacer: Pacer,
}

pub(crate) fn channel() -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::channel(CAPACITY);
    let threshold =
        Arc::new(WakeThreshold { length: AtomicUsize::new(NEVER), reached: Notify::new() });
    let sender = Sender { readers: sender, threshold: Arc::clone(&threshold) };
    let receiver = Receiver { readers: receiver, threshold, pacer: Pacer::default() };
    (sender, receiver)
}

impl Sender {
    /// Joins the next round, and waits until this replica has applied the log up to that round's
    /// index.
    pub(crate) async fn read(&self) -> Result<(), ReadError> {
        let deadline = Instant::now() + limits::READ_TIMEOUT;
        let (response, response_rx) = oneshot::channel();
        let sent = self.readers.send(Reader { deadline, response }).await;
        sent.map_err(|_| ReadError::Stopping)?;
        if CAPACITY - self.readers.capacity() >= self.threshold.length.load(Ordering::SeqCst) {
            self.threshold.reached.notify_one();
        }
        response_rx.await.unwrap_or(Err(ReadError::Stopping))
    }
}

impl Receiver {
    /// Adds readers to `round` until the round is due; `None` once all senders are gone.
    pub(super) async fn fill(&mut self, round: &mut Vec<Reader>) -> Option<()> {
        if round.is_empty() {
            round.push(self.readers.recv().await?);
        }
        loop {
            // Stored before the queue is measured, so that a reader that arrives in between is not
            // missed.
            let missing = self.pacer.wanted().saturating_sub(round.len());
            self.threshold.length.store(missing, Ordering::SeqCst);
            let backlog = backlog(round.len() + self.readers.len());
            let Pace::WaitUntil(deadline) = self.pacer.pace(backlog, Instant::now()) else {
                break;
            };
            let _ = timeout_at(deadline, self.threshold.reached.notified()).await;
        }
        self.threshold.length.store(NEVER, Ordering::SeqCst);
        while round.len() < CAPACITY
            && let Ok(reader) = self.readers.try_recv()
        {
            round.push(reader);
        }
        self.pacer.sent(round.len());
        Some(())
    }

    /// Records the end of the round that `fill` has started. Call it before its readers are
    /// answered and can return.
    pub(super) fn finish(&mut self, round: &[Reader]) {
        self.pacer.observe(backlog(self.readers.len()));
        self.pacer.answered(round.len(), Instant::now());
    }
}

fn backlog(readers: usize) -> Backlog {
    Backlog { writes: readers, ..Backlog::default() }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    fn enqueue(sender: &Sender, readers: usize) {
        for _ in 0..readers {
            assert!(sender.read().now_or_never().is_none());
        }
    }

    #[tokio::test]
    async fn lone_reader_never_waits_for_others() {
        let (sender, mut receiver) = channel();
        for _ in 0..10 {
            let mut round = Vec::new();
            enqueue(&sender, 1);
            assert_eq!(receiver.fill(&mut round).now_or_never(), Some(Some(())));
            assert_eq!(round.len(), 1);
            receiver.finish(&round);
        }
    }

    #[tokio::test]
    async fn round_waits_for_half_of_the_readers_but_not_for_ever() {
        let (sender, mut receiver) = channel();
        let mut round = Vec::new();
        enqueue(&sender, 5);
        receiver.fill(&mut round).await.unwrap();
        enqueue(&sender, 3);
        receiver.finish(&round);
        assert_eq!(receiver.pacer.wanted(), 4);
        round.clear();
        receiver.fill(&mut round).await.unwrap();
        assert_eq!(round.len(), 3);
    }

    #[tokio::test]
    async fn only_the_reader_that_completes_a_round_wakes_its_task() {
        let (sender, receiver) = channel();
        let is_woken = || receiver.threshold.reached.notified().now_or_never().is_some();
        receiver.threshold.length.store(3, Ordering::SeqCst);
        enqueue(&sender, 2);
        assert!(!is_woken());
        enqueue(&sender, 1);
        assert!(is_woken());
    }
}
