//! The table of interruptions, and the failures that were not allowed.

use std::time::Duration;

use super::load::{Attempt, Client, Load};

/// A request that takes this long needed a retransmission. A less patient client would have given
/// up.
const DELAYED: Duration = Duration::from_secs(1);

/// The failures that a fault may cause.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tolerance {
    None,
    /// Requests that end after the start of the fault, but no DNS query.
    RequestsAfterTheFault,
}

/// Prints its table when it is dropped, so also if the cluster does not recover from a fault.
#[derive(Default)]
pub struct Report {
    rows: Vec<[String; 6]>,
    violations: Vec<String>,
}

impl Report {
    /// Ends a load and adds its row.
    pub fn add(&mut self, mut load: Load, tolerance: Tolerance) {
        load.stop();
        let is_allowed = |client: &Client, attempt: &Attempt| {
            tolerance == Tolerance::RequestsAfterTheFault
                && !client.is_dns
                && attempt.started + attempt.latency >= load.origin
        };
        self.violations.extend(load.describe_failures(|client, it| !is_allowed(client, it)));
        let (succeeded, failed): (Vec<_>, Vec<_>) = load
            .clients
            .iter()
            .flat_map(|client| client.attempts.lock().unwrap().clone())
            .partition(|attempt| attempt.response().is_some());
        let last_failure = failed.iter().map(|it| it.started).max();
        let last_delay =
            succeeded.iter().filter(|it| it.latency >= DELAYED).map(|it| it.started).max();
        let when = |at: Option<_>| {
            at.map_or("-".to_owned(), |at| format!("{:+.2} s", load.seconds_to(at)))
        };
        let slowest = succeeded.iter().map(|it| it.latency).max().unwrap_or(Duration::ZERO);
        self.rows.push([
            load.name.clone(),
            (succeeded.len() + failed.len()).to_string(),
            failed.len().to_string(),
            when(last_failure),
            when(last_delay),
            format!("{:.2} s", slowest.as_secs_f64()),
        ]);
    }

    pub fn assert_no_failures(&self) {
        assert!(self.violations.is_empty(), "requests failed:\n{}", self.violations.join("\n"));
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let header = [
            "fault",
            "requests",
            "failed",
            "last failure began",
            "last delay began",
            "slowest success",
        ]
        .map(String::from);
        for [fault, sent, failed, last, delay, slowest] in [&header].into_iter().chain(&self.rows) {
            println!("{fault:<46} {sent:>8} {failed:>6} {last:>18} {delay:>16} {slowest:>15}");
        }
    }
}
