//! Stops pods in order when the machine shuts down (the kubelet's graceful node shutdown).
//!
//! First, the node takes its pods out of their Services, and gives up the pool addresses that it
//! holds. Then it stops ordinary pods, and finally critical pods. If only the agent restarts, pods
//! keep running.

use std::time::Duration;

use kontiki_agent_core::outbox::Outbox;
use kontiki_agent_core::pod::{PodExt as _, has_critical_priority};
use kontiki_agent_core::task::stopped;
use kontiki_base::retry::Policy;
use tokio::sync::watch;

use crate::machine::Machine;
use crate::pods::PodManager;
use crate::pods::worker::mailbox::Eviction;
use crate::traffic::Traffic;

/// The seconds of the grace period that are reserved for critical pods. They get at most a third of
/// the grace period.
const CRITICAL_S: u64 = 10;
/// How long other nodes get to take over this node's pool addresses and to drop its endpoints,
/// before any pod is stopped.
const WITHDRAWAL: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);
/// How long the agent waits after the grace period. In this time, the pods that are still running
/// are killed, and their last statuses are committed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits until the agent is asked to stop. If the machine is shutting down, then also terminates
/// the pods. Returns whether the machine is shutting down.
pub async fn wait(
    mut shutdown: watch::Receiver<bool>,
    machine: &dyn Machine,
    outbox: &Outbox,
    is_shutting_down: &watch::Sender<bool>,
    traffic: &Traffic,
    pods: &PodManager,
    grace_s: u64,
) -> bool {
    stopped(&mut shutdown).await;
    let is_machine_stopping = machine.is_shutting_down().await;
    if grace_s == 0 || !is_machine_stopping {
        return is_machine_stopping;
    }
    tracing::info!("the machine is shutting down; terminating its pods");
    is_shutting_down.send_replace(true);
    stop_in_order(traffic, pods, grace_s).await;
    let mut checks = Policy::within(FLUSH_TIMEOUT, POLL).start();
    while checks.next().await {
        if !pods.is_evicting() && outbox.is_empty() {
            break;
        }
    }
    true
}

async fn stop_in_order(traffic: &Traffic, pods: &PodManager, grace_s: u64) {
    traffic.set_shutting_down();
    // Critical pods stay ready, because other pods may need them while terminating.
    for pod in pods.active().iter().filter(|pod| !has_critical_priority(pod)) {
        pods.withdraw(pod.uid());
    }
    tokio::time::sleep(WITHDRAWAL).await;
    let critical_s = CRITICAL_S.min(grace_s / 3);
    terminate(pods, grace_s - critical_s, false).await;
    terminate(pods, critical_s, true).await;
}

async fn terminate(pods: &PodManager, grace_s: u64, critical: bool) {
    let mut checks = Policy::within(Duration::from_secs(grace_s), POLL).start();
    let all = || pods.active().into_iter().filter(|pod| has_critical_priority(pod) == critical);
    for pod in all() {
        let eviction = Eviction {
            reason: "Terminated",
            message: "Pod was terminated in response to imminent node shutdown.".to_owned(),
            grace_s: grace_s.min(pod.grace_seconds()),
        };
        pods.evict(pod.uid(), eviction);
    }
    // Also wait for evictions to finish. A pod unmounts its volumes after its containers have
    // ended, and needs CSI drivers for that, which are critical pods.
    while checks.next().await {
        if all().next().is_none() && !pods.is_evicting() {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Pod;
    use kontiki_base::task::{TaskKind, spawn};
    use tokio::time::timeout;

    use super::*;
    use crate::pods::WorkerHandle;
    use crate::pods::worker::mailbox::Mailbox;

    #[tokio::test(start_paused = true)]
    async fn node_withdraws_endpoints_and_addresses_before_it_ends_a_pod() {
        let agent = crate::testing::agent_in(None);
        let pods = PodManager::new(Arc::clone(&agent.workers));
        let mailbox = Arc::new(Mailbox::default());
        let pod = Arc::<Pod>::default();
        agent.workers.admitter.readmit(&pod);
        let running = WorkerHandle {
            was_removed: false,
            is_evicted: false,
            mailbox: Arc::clone(&mailbox),
            pod: Arc::clone(&pod),
            task: spawn(TaskKind::PodWorker, std::future::pending::<()>()),
        };
        pods.workers.lock().insert(pod.uid().to_owned(), running);
        agent.traffic.set_has_rules();
        let mut stopping = pin!(stop_in_order(&agent.traffic, &pods, 30));
        assert!(timeout(WITHDRAWAL - POLL, &mut stopping).await.is_err());
        let inbox = mailbox.take();
        assert!(inbox.withdraw && inbox.eviction.is_none() && !agent.traffic.can_serve());
        assert!(timeout(2 * POLL, &mut stopping).await.is_err());
        assert!(mailbox.take().eviction.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn critical_pods_stay_until_the_others_have_released_their_volumes() {
        let agent = crate::testing::agent_in(None);
        let pods = PodManager::new(Arc::clone(&agent.workers));
        let mailbox = Arc::new(Mailbox::default());
        let unmounting = WorkerHandle {
            was_removed: false,
            is_evicted: true,
            mailbox: Arc::clone(&mailbox),
            pod: Arc::default(),
            task: spawn(TaskKind::PodWorker, std::future::pending::<()>()),
        };
        pods.workers.lock().insert("u1".to_owned(), unmounting);
        let mut terminating = pin!(terminate(&pods, 20, false));
        assert!(timeout(10 * POLL, &mut terminating).await.is_err());
        mailbox.set_settled();
        timeout(10 * POLL, terminating).await.unwrap();
    }
}
