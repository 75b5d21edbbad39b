//! Stops pods in order when the machine shuts down, critical ones last (kubelet's graceful node shutdown). When only the agent
//! restarts, pods keep running.

use std::time::Duration;

use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::node::Node;
use crate::pod::share;
use crate::pods::Pods;
use crate::worker::mailbox::Eviction;

/// Of the grace, what is kept for critical pods, in seconds (a third at most).
const CRITICAL_S: u64 = 10;
const POLL: Duration = Duration::from_millis(100);
/// Longest wait until the last statuses are committed.
const TOLD: Duration = Duration::from_secs(3);

/// Returns when the agent can exit: it was asked to stop, and has nothing left to do.
pub async fn wait(mut shutdown: watch::Receiver<bool>, node: &Node, pods: &Pods, grace_s: u64) {
    if shutdown.wait_for(|stop| *stop).await.is_err() {
        std::future::pending::<()>().await;
    }
    if grace_s == 0 || !node.writes_files || !is_halting().await {
        return;
    }
    tracing::info!("the machine is shutting down; terminating its pods");
    node.is_halting.send_replace(true);
    let critical_s = CRITICAL_S.min(grace_s / 3);
    end(pods, grace_s - critical_s, false).await;
    end(pods, critical_s, true).await;
    let deadline = Instant::now() + TOLD;
    while !node.outbox.is_empty() && Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
    }
}

/// Ends the critical pods, or the others, and waits for them.
async fn end(pods: &Pods, grace_s: u64, critical: bool) {
    let deadline = Instant::now() + Duration::from_secs(grace_s);
    let all = || {
        let all = pods.active().into_iter();
        all.filter(|pod| share::is_critical(pod) == critical)
    };
    for pod in all() {
        use crate::pod::PodExt as _;
        let eviction = Eviction {
            reason: "Terminated",
            message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
            grace_s: grace_s.min(pod.grace_seconds()),
        };
        pods.evict(pod.uid(), eviction);
    }
    while all().next().is_some() && Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
    }
}

/// Whether systemd is taking the machine down.
async fn is_halting() -> bool {
    let asked = Command::new("systemctl")
        .arg("is-system-running")
        .output()
        .await;
    asked.is_ok_and(|answer| answer.stdout.trim_ascii() == b"stopping")
}
