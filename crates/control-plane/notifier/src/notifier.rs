//! Sends notifications during one term of a leader. The [`Tracker`] decides which messages are due.
//! This module passes health reports to it, stores its state for the next leader, and delivers its
//! messages. It also calls the heartbeat URL, a service that raises an alarm when the calls stop.
//!
//! A message is marked as delivered after the destination has accepted it, and sending never waits
//! for the store. If the leader dies before that mark is committed, the next leader sends the
//! message again.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_findings::{Check, Finding, ObjectRef, Report, reasons};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::message::Status;
use crate::protocol::{TestResult, TestResults};
use crate::tracker::Tracker;
use crate::{Config, DeliveryError, Destination, Message, Record, Transport};

reasons! {
    list: REASONS;

    DELIVERY_FAILED {
        name: "DeliveryFailed",
        checks: [NOTIFICATIONS],
        severity: Warning,
        hold: Duration::from_mins(1),
        hold_note: "at once after a refusal",
        page: "operate/notifications#choose-a-destination",
        meaning: "A destination of `notify.to` does not accept messages.",
    }

    HEARTBEAT_FAILED {
        name: "HeartbeatFailed",
        checks: [NOTIFICATIONS],
        severity: Warning,
        hold: Duration::from_mins(5),
        hold_note: "at once after a refusal",
        page: "operate/notifications#notice-a-dead-cluster",
        meaning: "The URL of `notify.heartbeat` cannot be called.",
    }
}

const FIRST_RETRY: Duration = Duration::from_secs(2);
const MAX_RETRY: Duration = Duration::from_secs(60);
/// The pause after each message. Slack allows one per second.
const SEND_PAUSE: Duration = Duration::from_secs(1);
/// How often Alertmanager is told of the findings that are still open.
const REPEAT_PERIOD: Duration = Duration::from_secs(60);
const HEARTBEAT_PERIOD: Duration = Duration::from_secs(60);
/// Without a report for this long, the checks count as stuck.
const MAX_REPORT_AGE: Duration = Duration::from_secs(60);
const SAVE_RETRY: Duration = Duration::from_secs(2);
/// The name under which failures of the heartbeat URL are recorded, as if it were a destination.
const HEARTBEAT: &str = "heartbeat";

/// The latest report, which is `None` on a follower.
pub type Reports = watch::Receiver<Option<Arc<Report>>>;

/// What the notifier needs from its replica.
pub trait Host: Sync {
    fn now_unix_ms(&self) -> u64;

    /// Stores the record, and returns whether that has succeeded.
    fn save(&self, record: &Record) -> impl Future<Output = bool> + Send;

    fn has_quorum(&self) -> impl Future<Output = bool> + Send;

    /// The end of the log that a finding's `log_source` names, if it can be read.
    fn log(&self, finding: &Finding) -> impl Future<Output = Option<String>> + Send;
}

pub struct Notifier {
    tracker: Mutex<Tracker>,
    /// The tracker's version. Tasks subscribe to it to wake up when the tracker changes.
    version: watch::Sender<u64>,
    saved_version: Mutex<u64>,
    /// When the last report arrived.
    checked_at: watch::Sender<Option<Instant>>,
    /// The destinations whose last attempt has failed, by name.
    failures: Mutex<BTreeMap<String, Failure>>,
}

struct Failure {
    since_ms: u64,
    error: DeliveryError,
}

impl Notifier {
    /// Continues from the record of the previous leader.
    pub fn new(stored: Record, cluster_id: &str, now_ms: u64) -> Self {
        Self {
            tracker: Mutex::new(Tracker::new(stored, cluster_id, now_ms)),
            version: watch::Sender::new(0),
            saved_version: Mutex::new(0),
            checked_at: watch::Sender::new(None),
            failures: Mutex::default(),
        }
    }

    /// Adds a check to the report, with a finding for each destination that is failing.
    pub fn check(&self, config: &Config, report: &mut Report) {
        let names: Vec<&str> = config.destinations.iter().map(|it| it.name.as_str()).collect();
        let heartbeat = if config.heartbeat.is_some() { " (the heartbeat is on)" } else { "" };
        let summary = match names[..] {
            [] => format!(
                "nobody is told of findings, because notify.to is not set{heartbeat}. See \
                 `kontiki help operate/notifications`."
            ),
            _ => format!("sent to {}{heartbeat}", names.join(", ")),
        };
        report.add_check(Check::NOTIFICATIONS, summary);
        let failures = self.failures.lock();
        report.findings.extend(failures.iter().map(|(name, failure)| failure.finding(name)));
    }

    /// Runs until the future is dropped, or until the reports end. Call it again if the config
    /// changes.
    pub async fn run(
        &self,
        config: &Config,
        host: &impl Host,
        transport: &impl Transport,
        reports: &mut Reports,
    ) {
        self.failures.lock().clear();
        let keys = config.destinations.iter().map(|it| it.key.clone()).collect();
        self.update(|tracker| tracker.set_destinations(keys));
        let senders =
            config.destinations.iter().map(|it| self.deliver(config, it, host, transport));
        let senders = join_all(senders);
        let background =
            async { tokio::join!(self.save(host), self.beat(config, host, transport), senders) };
        tokio::select! {
            () = self.observe(host, reports) => {}
            _ = background => {}
        }
    }

    fn update(&self, change: impl FnOnce(&mut Tracker)) {
        let mut tracker = self.tracker.lock();
        change(&mut tracker);
        let version = tracker.version();
        self.version.send_if_modified(|it| std::mem::replace(it, version) != version);
    }

    async fn observe(&self, host: &impl Host, reports: &mut Reports) {
        while reports.changed().await.is_ok() {
            let report = reports.borrow_and_update().clone();
            if let Some(report) = report {
                self.update(|tracker| tracker.observe(&report, host.now_unix_ms()));
                self.checked_at.send_replace(Some(Instant::now()));
            }
        }
    }

    async fn save(&self, host: &impl Host) {
        let mut versions = self.version.subscribe();
        loop {
            let version = *versions.borrow_and_update();
            if version == *self.saved_version.lock() {
                // This cannot fail, because `self` owns the sender of the channel.
                let _ = versions.changed().await;
                continue;
            }
            let record = self.tracker.lock().record();
            if host.save(&record).await {
                *self.saved_version.lock() = version;
                let (n_open, n_waiting) = record.counts();
                tracing::info!(n_open, n_waiting, "recorded which notifications were sent");
            } else {
                sleep(SAVE_RETRY).await;
            }
        }
    }

    async fn deliver(
        &self,
        config: &Config,
        destination: &Destination,
        host: &impl Host,
        transport: &impl Transport,
    ) {
        let mut versions = self.version.subscribe();
        let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
        let mut n_refusals = 0;
        let mut repeat_at = Instant::now();
        // Remember the log that was sent with each alert. A repeat replaces the alert's text, so it
        // must include the log again.
        let mut logs = HashMap::new();
        loop {
            versions.mark_unchanged();
            let next = self.tracker.lock().next(&destination.key, n_refusals);
            let (number, messages) = match next {
                Some((number, mut message)) => {
                    add_log(&mut message, config, host).await;
                    if destination.needs_repeats() {
                        logs.insert(message.finding.id(), message.log.clone());
                    }
                    (Some(number), vec![message])
                }
                None if !destination.needs_repeats() => {
                    let _ = versions.changed().await;
                    continue;
                }
                None if Instant::now() < repeat_at => {
                    let _ = timeout_at(repeat_at, versions.changed()).await;
                    continue;
                }
                None => (None, self.repeats(&mut logs)),
            };
            let outcome = match messages[..] {
                [] => Ok(()),
                _ => transport.send(config, destination, &messages, host.now_unix_ms()).await,
            };
            self.record_outcome(&destination.name, &outcome, host.now_unix_ms());
            if let Err(error) = outcome {
                n_refusals += usize::from(matches!(error, DeliveryError::Refused(_)));
                sleep(backoff.next_delay(&SystemRandom)).await;
                continue;
            }
            n_refusals = 0;
            backoff.reset();
            match number {
                Some(number) => self.update(|it| it.acknowledge(&destination.key, number)),
                None => repeat_at = Instant::now() + REPEAT_PERIOD,
            }
            sleep(SEND_PAUSE).await;
        }
    }

    /// Returns the messages of all open findings with their logs. Removes the logs of all other
    /// findings from `logs`.
    fn repeats(&self, logs: &mut HashMap<String, Option<String>>) -> Vec<Message> {
        let mut messages = self.tracker.lock().open_messages();
        let mut earlier = std::mem::take(logs);
        for message in &mut messages {
            let id = message.finding.id();
            message.log = earlier.remove(&id).flatten();
            logs.insert(id, message.log.clone());
        }
        messages
    }

    fn record_outcome(&self, name: &str, outcome: &Result<(), DeliveryError>, now_ms: u64) {
        let mut failures = self.failures.lock();
        let earlier = failures.remove(name);
        match outcome {
            Ok(()) if earlier.is_some() => {
                tracing::info!(destination = name, "notifications are delivered again");
            }
            Ok(()) => {}
            Err(error) => {
                if earlier.as_ref().is_none_or(|it| it.error != *error) {
                    tracing::warn!(destination = name, %error, "failed to deliver a notification");
                }
                let since_ms = earlier.map_or(now_ms, |it| it.since_ms);
                failures.insert(name.to_owned(), Failure { since_ms, error: error.clone() });
            }
        }
    }

    /// Calls the heartbeat URL periodically.
    ///
    /// The calls stop while the cluster is unable to notify anybody, so that the heartbeat service
    /// raises the alarm instead. They continue as long as one destination works, because that
    /// destination is notified about the failing ones.
    async fn beat(&self, config: &Config, host: &impl Host, transport: &impl Transport) {
        let Some(heartbeat) = &config.heartbeat else {
            return;
        };
        let mut checked_at = self.checked_at.subscribe();
        loop {
            let is_recent =
                |at: &Option<Instant>| at.is_some_and(|at| at.elapsed() < MAX_REPORT_AGE);
            let _ = checked_at.wait_for(is_recent).await;
            let next = sleep(HEARTBEAT_PERIOD);
            let is_failing = |it: &Destination| self.failures.lock().contains_key(&it.name);
            let destinations = &config.destinations;
            let can_deliver = destinations.is_empty() || !destinations.iter().all(is_failing);
            if can_deliver && host.has_quorum().await {
                let outcome = transport.ping(config, heartbeat).await;
                self.record_outcome(HEARTBEAT, &outcome, host.now_unix_ms());
                next.await;
            } else {
                sleep(FIRST_RETRY).await;
            }
        }
    }
}

impl Failure {
    fn finding(&self, name: &str) -> Finding {
        let error = &self.error;
        let (reason, cause, remedy) = if name == HEARTBEAT {
            let cause = format!("The URL of notify.heartbeat cannot be called: {error}.");
            (HEARTBEAT_FAILED, cause, "Check that service, and the setting notify.heartbeat.")
        } else {
            let cause = format!("Messages cannot be delivered to {name} in notify.to: {error}.");
            let remedy = "Check that server, and its URL in the setting notify.to. \
                          `kontiki notify test` tries each destination.";
            (DELIVERY_FAILED, cause, remedy)
        };
        // If the server has refused the request, notify without delay. A refusal, for example of a
        // revoked URL, does not go away by itself.
        let is_refused = matches!(error, DeliveryError::Refused(_));
        let hold = if is_refused { Duration::ZERO } else { reason.hold };
        let object = ObjectRef::new("", "Destination", "", name);
        Finding::new(reason, object, cause, remedy).with_since(self.since_ms).with_hold(hold)
    }
}

async fn add_log(message: &mut Message, config: &Config, host: &impl Host) {
    if config.log_lines
        && message.status == Status::Firing
        && message.finding.log_source.is_some()
        && let Some(log) = host.log(&message.finding).await
    {
        message.set_log(&log);
    }
}

/// Sends a test to all destinations at once, without retries.
pub async fn send_tests(config: &Config, transport: &impl Transport, now_ms: u64) -> TestResults {
    let messages = &[Message::test(now_ms)];
    let tests = config.destinations.iter().map(|destination| async move {
        let outcome = transport.send(config, destination, messages, now_ms).await;
        TestResult { name: destination.name.clone(), error: outcome.err().map(|it| it.to_string()) }
    });
    TestResults { destinations: join_all(tests).await }
}
