//! Deletes Events an hour after they last occurred.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kontiki_state::Object;
use serde::Deserialize;

use crate::plan::{Plan, Propagation};
use crate::view::{View, ms_of};
use crate::{Controller, Error, Watch, WorkKey};

/// `--event-ttl`.
const TTL_MS: u64 = 3_600_000;
/// Events removed in one step.
const BURST: usize = 1000;
/// Shortest and longest pause between two looks.
const PAUSE_MS: (u64, u64) = (60_000, 600_000);
/// Pause when one step was not enough.
const AGAIN_MS: u64 = 1000;

/// The controller. It watches nothing: no event can be overdue earlier than it looks again.
pub struct EventTtl;

impl Controller for EventTtl {
    fn name(&self) -> &'static str {
        "event-ttl-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[]
    }

    fn initial(&self) -> Vec<WorkKey> {
        vec![WorkKey::all()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let (mut next, mut is_enough) = (u64::MAX, true);
        for event in view.snapshot.list("events", None, None) {
            let due = match last_seen_ms(&event) {
                Ok(seen) => seen + TTL_MS,
                Err(why) => {
                    (view.unreadable)(&why);
                    continue;
                }
            };
            if due > view.now_ms {
                next = next.min(due - view.now_ms);
            } else if plan.writes.len() < BURST {
                plan.delete_with(&event, Some(0), Propagation::Background);
            } else {
                is_enough = false;
            }
        }
        plan.requeue_after_ms(if is_enough {
            next.clamp(PAUSE_MS.0, PAUSE_MS.1)
        } else {
            AGAIN_MS
        });
        Ok(plan)
    }
}

/// When an Event was last seen. There are many, each read once in minutes: what is decoded is not kept, for it would push
/// out what others still need.
fn last_seen_ms(event: &Object) -> Result<u64, Error> {
    let times: Times = serde_json::from_slice(&event.bytes())
        .map_err(|error| Error::Undecodable(format!("{}: {error}", event.key)))?;
    let micro = |time: MicroTime| u64::try_from(time.0.as_millisecond()).unwrap_or(0);
    let created = times.metadata.creation_timestamp;
    let series = times.series.and_then(|series| series.last_observed_time);
    let seen = [
        series.map(micro),
        times.last_timestamp.as_ref().map(ms_of),
        times.event_time.map(micro),
        created.as_ref().map(ms_of),
    ];
    Ok(seen.into_iter().flatten().max().unwrap_or(0))
}

/// What an Event says of time.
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
