//! The queue of readers. It wakes the task that serves them for the first reader, and once a round has enough. Waking it for
//! each would cost a system call per read.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_base::limits;
use kontiki_replication::ReadError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::proposer::pacer::{Backlog, Pace, Pacer};

/// Capacity of the queue, and most readers in a round. If the queue is full, readers wait to enter it.
const CAPACITY: usize = 1024;
/// More readers than the queue can hold.
const NEVER: usize = usize::MAX;

/// A caller of `read_barrier`.
pub(super) struct Reader {
    pub deadline: Instant,
    pub response: oneshot::Sender<Result<(), ReadError>>,
}

struct Demand {
    /// The length of the queue at which the next round has enough readers.
    length: AtomicUsize,
    reached: Notify,
}

#[derive(Clone)]
pub(crate) struct Sender {
    readers: mpsc::Sender<Reader>,
    demand: Arc<Demand>,
}

pub(crate) struct Receiver {
    readers: mpsc::Receiver<Reader>,
    demand: Arc<Demand>,
    /// Counts readers as it counts writers elsewhere.
    pacer: Pacer,
}

pub(crate) fn channel() -> (Sender, Receiver) {
    let (sender, receiver) = mpsc::channel(CAPACITY);
    let demand = Arc::new(Demand { length: AtomicUsize::new(NEVER), reached: Notify::new() });
    let sender = Sender { readers: sender, demand: Arc::clone(&demand) };
    let receiver = Receiver { readers: receiver, demand, pacer: Pacer::default() };
    (sender, receiver)
}

impl Sender {
    /// Joins the next round, and waits until this replica has applied the log up to that round's index.
    pub(crate) async fn read(&self) -> Result<(), ReadError> {
        let deadline = Instant::now() + limits::READ_TIMEOUT;
        let (response, response_rx) = oneshot::channel();
        let sent = self.readers.send(Reader { deadline, response }).await;
        sent.map_err(|_| ReadError::Stopping)?;
        if CAPACITY - self.readers.capacity() >= self.demand.length.load(Ordering::SeqCst) {
            self.demand.reached.notify_one();
        }
        response_rx.await.unwrap_or(Err(ReadError::Stopping))
    }
}

impl Receiver {
    /// Adds readers to those of the next round until it is due; `None` once all senders are gone.
    pub(super) async fn fill(&mut self, round: &mut Vec<Reader>) -> Option<()> {
        if round.is_empty() {
            round.push(self.readers.recv().await?);
        }
        loop {
            // Stored before the queue is measured, so that a reader that arrives in between is not missed.
            let missing = self.pacer.wanted().saturating_sub(round.len());
            self.demand.length.store(missing, Ordering::SeqCst);
            let backlog = backlog(round.len() + self.readers.len());
            let Pace::WaitUntil(deadline) = self.pacer.pace(backlog, Instant::now()) else {
                break;
            };
            let _ = timeout_at(deadline, self.demand.reached.notified()).await;
        }
        self.demand.length.store(NEVER, Ordering::SeqCst);
        while round.len() < CAPACITY
            && let Ok(reader) = self.readers.try_recv()
        {
            round.push(reader);
        }
        self.pacer.sent(round.len());
        Some(())
    }

    /// Records the end of the round that `fill` has started. Call it before its readers are answered and can return.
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
        let is_woken = || receiver.demand.reached.notified().now_or_never().is_some();
        receiver.demand.length.store(3, Ordering::SeqCst);
        enqueue(&sender, 2);
        assert!(!is_woken());
        enqueue(&sender, 1);
        assert!(is_woken());
    }
}
