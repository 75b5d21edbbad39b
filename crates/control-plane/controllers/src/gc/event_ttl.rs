//! Deletes Events an hour after they last occurred.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kontiki_base::resources::EVENTS;
use serde::Deserialize;

use crate::framework::plan::Propagation;
use crate::framework::prelude::*;

/// `--event-ttl`.
const TTL_MS: u64 = 3_600_000;
/// The maximum number of Events deleted in one reconcile.
const BURST: usize = 1000;
/// The minimum and maximum interval between scans.
const INTERVAL_MS: (u64, u64) = (60_000, 600_000);
/// The interval if expired Events remain after a scan.
const BACKLOG_INTERVAL_MS: u64 = 1000;

/// Watches nothing, because a new Event cannot expire before the next scan.
pub struct EventTtl;

impl Controller for EventTtl {
    fn name(&self) -> &'static str {
        "event-ttl-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let (mut next, mut is_complete) = (u64::MAX, true);
        for event in view.snapshot.list(EVENTS, None, None) {
            let due = match last_seen_ms(&event) {
                Ok(seen) => seen + TTL_MS,
                Err(error) => {
                    (view.on_decode_error)(&error);
                    continue;
                }
            };
            if due > view.now_ms {
                next = next.min(due - view.now_ms);
            } else if plan.writes.len() < BURST {
                plan.delete_with(&event, Some(0), Propagation::Background);
            } else {
                is_complete = false;
            }
        }
        plan.requeue_after_ms(if is_complete {
            next.clamp(INTERVAL_MS.0, INTERVAL_MS.1)
        } else {
            BACKLOG_INTERVAL_MS
        });
        Ok(plan)
    }
}

/// When an Event last occurred. This bypasses the cache of decoded objects: Events are numerous and read only every few
/// minutes, so they would evict entries that are still needed.
fn last_seen_ms(event: &Object) -> Result<u64, Error> {
    let times: Times = serde_json::from_slice(&event.bytes())
        .map_err(|error| Error::Undecodable(format!("{}: {error}", event.key)))?;
    let micro = |time: MicroTime| u64::try_from(time.0.as_millisecond()).unwrap_or(0);
    let created = times.metadata.creation_timestamp;
    let series = times.series.and_then(|series| series.last_observed_time);
    let seen = [
        series.map(micro),
        times.last_timestamp.as_ref().map(to_ms),
        times.event_time.map(micro),
        created.as_ref().map(to_ms),
    ];
    Ok(seen.into_iter().flatten().max().unwrap_or(0))
}

/// The timestamps of an Event.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Times {
    metadata: Created,
    series: Option<Series>,
    last_timestamp: Option<Time>,
    event_time: Option<MicroTime>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Created {
    creation_timestamp: Option<Time>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Series {
    last_observed_time: Option<MicroTime>,
}
