//! Connects this process to a one-off container, from before its start until its exit.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::pod::{HasPhase as _, node_name};
use kontiki_client::api::ApiClient;
use kontiki_client::exec::Forbidden;
use kontiki_client::pod_problems::{describe, why_unscheduled};
use kontiki_client::typed::{container_statuses, running, terminated, waiting};
use kontiki_io::output;
use kontiki_pod_options::exec::Request;
use kontiki_runtime::Capabilities;

use super::pod::{OneOff, POLL_INTERVAL, Streams};
use crate::exec::{self, Connection};
use crate::signals::{INTERRUPTED, Signals};

/// Obstacles are reported once in this many polls, so that transient ones are not reported.
const POLLS_PER_REPORT: usize = 30;
/// How often attaching to a container that has started may fail.
const MAX_ATTACH_FAILURES: usize = 10;
/// The command exits at the signal with this number, if the container has ignored the earlier ones.
const MAX_SIGNALS: usize = 3;

enum State {
    Pending,
    Running,
    Exited(i32),
}

/// Fails if the container cannot run, where Docker would fail to create or start it.
fn state(pod: &Pod) -> Result<State> {
    let status = container_statuses(pod).first();
    if let Some(end) = status.and_then(terminated) {
        let runtimes = [Capabilities::DOCKER, Capabilities::CONTAINERD];
        if runtimes.iter().any(|it| it.start_error_reason == end.reason.or_empty()) {
            bail!("failed to start the container: {}", end.message.or_empty());
        }
        return Ok(State::Exited(end.exit_code));
    }
    let reason = status.and_then(waiting).map_or("", |it| it.reason.or_empty());
    if pod.phase().is_terminal() || !["", "ContainerCreating"].contains(&reason) {
        bail!("failed to run the container: {}", describe(pod, &[]).join("; "));
    }
    Ok(if status.and_then(running).is_some() { State::Running } else { State::Pending })
}

/// Attaches to the container, which lets it start. Without an attachment, waits for its start.
pub(super) async fn start(
    one_off: &OneOff<'_>,
    api: &ApiClient,
    streams: Streams,
    timeout: Duration,
) -> Result<Option<Connection>> {
    let path = one_off.path("attach");
    let starting = async {
        let mut n_polls = 0;
        let mut n_failures = 0;
        let mut reported = BTreeSet::new();
        loop {
            let pod = one_off.get().await?;
            let has_started = !matches!(state(&pod)?, State::Pending);
            if !streams.is_attached && has_started {
                return Ok(None);
            }
            if streams.is_attached && node_name(&pod).is_some() {
                // The status does not show when the container has been created.
                let error =
                    match Connection::open(api, &path, &[], streams.stdin, streams.tty).await {
                        Ok(connection) => return Ok(Some(connection)),
                        Err(error) => error,
                    };
                n_failures += usize::from(has_started);
                if error.is::<Forbidden>() || n_failures == MAX_ATTACH_FAILURES {
                    return Err(error.context("failed to attach to the container"));
                }
            }
            n_polls += 1;
            if n_polls % POLLS_PER_REPORT == 0 {
                let mut lines = describe(&pod, &one_off.cluster.warnings(one_off.uid()).await);
                lines.extend(
                    why_unscheduled(&pod).map(|why| format!("no node can run the pod: {why}")),
                );
                for line in lines.into_iter().filter(|it| reported.insert(it.clone())) {
                    output::warn(&format!("the container has not started yet: {line}"));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let late = || format!("the container has not started within {} s", timeout.as_secs());
    tokio::time::timeout(timeout, starting).await.ok().with_context(late)?
}

/// Copies the container's streams and passes on signals. Returns its exit code.
pub(super) async fn follow(
    one_off: &OneOff<'_>,
    api: &ApiClient,
    connection: Connection,
    streams: Streams,
    signals: &mut Signals,
) -> Result<i32> {
    let ended = async {
        // An attachment only has a code of its own if the reader of the output has gone.
        let code = connection.interact(streams.stdin, streams.tty).await?;
        if code != 0 {
            return Ok(code);
        }
        // A process can close its streams long before it ends.
        loop {
            if let State::Exited(code) = state(&one_off.get().await?)? {
                return anyhow::Ok(code);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let forwarding = async {
        for _ in 1..MAX_SIGNALS {
            let signal = signals.recv().await;
            let words = Request::Signal(signal).to_words();
            if let Err(error) = exec::capture(api, &one_off.path("exec"), &words, &[]).await {
                output::warn(&format!("failed to pass on {signal}: {error:#}"));
            }
        }
        signals.recv().await;
    };
    tokio::select! {
        code = ended => code,
        () = forwarding => Ok(INTERRUPTED),
    }
}
