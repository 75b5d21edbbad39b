//! Lets the parts of a connection wake each other without the scheduler.
//!
//! A stream wakes its HTTP/2 connection, and a request's body wakes its request, although they run
//! in the same task. tokio would queue that task again and wake another thread to steal it.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;

/// After this many polls in a row, other tasks get their turn.
const MAX_POLLS: usize = 16;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
const WOKEN: u8 = 2;

struct Relay {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == IDLE {
            self.task.wake_by_ref();
        }
    }
}

/// Polls a future again at once if it is woken during a poll. This must be a task's whole future,
/// because it keeps the waker of its first poll.
pub async fn absorb(mut future: BoxFuture<'static, ()>) {
    let task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let relay = Arc::new(Relay { state: AtomicU8::new(POLLING), task });
    let waker = Waker::from(Arc::clone(&relay));
    poll_fn(|_| {
        for _ in 0..MAX_POLLS {
            relay.state.swap(POLLING, Ordering::AcqRel);
            if future.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
                return Poll::Ready(());
            }
            let slept =
                relay.state.compare_exchange(POLLING, IDLE, Ordering::AcqRel, Ordering::Acquire);
            if slept.is_ok() {
                return Poll::Pending;
            }
        }
        relay.task.wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn own_wakeups_are_absorbed_up_to_a_limit() {
        let mut n_left = 2 * MAX_POLLS;
        let restless = poll_fn(move |cx| {
            if n_left == 0 {
                return Poll::Ready(());
            }
            n_left -= 1;
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        let mut task = Box::pin(absorb(Box::pin(restless)));
        let mut n_polls = 0;
        poll_fn(|cx| {
            n_polls += 1;
            task.as_mut().poll(cx)
        })
        .await;
        assert_eq!(n_polls, 3);
    }
}
