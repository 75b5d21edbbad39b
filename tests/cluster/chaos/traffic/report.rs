//! The table of interruptions, and the failures that were not allowed.

use std::time::Duration;

use super::load::{Attempt, Client, Load};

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
    rows: Vec<[String; 5]>,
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
        let slowest = succeeded.iter().map(|it| it.latency).max().unwrap_or(Duration::ZERO);
        self.rows.push([
            load.name.clone(),
            (succeeded.len() + failed.len()).to_string(),
            failed.len().to_string(),
            last_failure.map_or("-".to_owned(), |at| format!("{:+.2} s", load.seconds_to(at))),
            format!("{:.2} s", slowest.as_secs_f64()),
        ]);
    }

    pub fn assert_no_failures(&self) {
        assert!(self.violations.is_empty(), "requests failed:\n{}", self.violations.join("\n"));
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let header = ["fault", "requests", "failed", "last failure began", "slowest success"]
            .map(String::from);
        for [fault, sent, failed, last, slowest] in [&header].into_iter().chain(&self.rows) {
            println!("{fault:<46} {sent:>8} {failed:>6} {last:>18} {slowest:>15}");
        }
    }
}
