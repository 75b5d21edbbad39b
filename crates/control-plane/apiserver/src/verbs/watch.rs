//! Watch: follows the store's recent events from a position, with a filter.
//!
//! The store only notifies a watch of events that may interest it. There is no queue per watch:
//! each reads the shared events at its own pace. If events are dropped before a slow watch has read
//! them, it ends with a 410. From its start until it has first caught up, a watch holds the events
//! that it has yet to read.
//!
//! ```text
//! start ─▶ initial ADDED (no or "0" revision, or sendInitialEvents) ─▶ [bookmark: initial end] ─▶ follow ─▶ end
//!                                                          follow: events | bookmark by time or progress | 410 | timeout
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::concurrency::{ConcurrencyLimiter, Permit};
use kontiki_base::metrics::METRICS;
use kontiki_base::random::{Random, SystemRandom};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Hold, IndexedCollection, RemoteHistory, Revision};
use tokio::time::Instant;

use crate::authn::service_accounts::limit_key;
use crate::errors::not_supported;
use crate::nodes::leases::{self, LeaseWatch, includes_node_leases};
use crate::request::consistency::ReadConsistency;
use crate::request::selection::Selection;
use crate::request::{Context, Target, WatchEvent, WatchOptions};
use crate::server::ApiServer;
use crate::watch::reader::WatchReader;
use crate::watch::redefinition::end_when_idle;

/// Events of a watch; ends after a failure or at the timeout.
pub type WatchStream = BoxStream<'static, Result<WatchEvent, Status>>;

/// Time between bookmarks. Upstream's is about a minute.
pub(crate) const BOOKMARK_INTERVAL: Duration = Duration::from_secs(55);
/// How often a watch checks whether changes to other objects have left its client so far behind
/// that it needs an early bookmark.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The number of those checks per second, over all watches, above which the interval is stretched.
const PROGRESS_CHECKS_PER_SECOND: usize = 1000;
/// The minimum lifetime of a watch without a timeout (upstream's `--min-request-timeout`).
const MIN_TIMEOUT: Duration = Duration::from_secs(1800);

/// A watch that was accepted, before its first event.
pub(crate) struct StartedWatch {
    pub(crate) permit: Permit,
    pub(crate) reader: WatchReader,
    pub(crate) cursor: Revision,
    /// Holds the events after `cursor`.
    pub(crate) hold: Hold,
    pub(crate) plan: Plan,
}

impl ApiServer {
    /// Follows a collection, or one object when the target has a name.
    pub async fn watch(
        &self,
        context: &Context,
        target: &Target,
        options: &WatchOptions,
    ) -> Result<WatchStream, Status> {
        let mut started = self.begin(context, target, options).await?;
        if target.kind.definition().is_some() {
            let events = self.event_stream(&target.kind, started);
            return Ok(end_when_idle(events, self.clone().redefined(target.kind.clone())));
        }
        if !includes_node_leases(target) {
            return Ok(self.event_stream(&target.kind, started));
        }
        let selection = Selection::for_watch(target, options)?;
        let sends_initial = started.plan.initial.is_some();
        let leases = LeaseWatch::new(self, target, selection, started.cursor, sends_initial);
        started.plan.bookmarks = true;
        started.plan.bookmark_interval = leases::POLL_INTERVAL;
        Ok(leases.merge(self.event_stream(&target.kind, started), options.bookmarks))
    }

    /// Begins a watch that a gateway will continue. Returns the initial events, and the revision
    /// after which the gateway has to continue.
    pub async fn begin_watch(
        &self,
        context: &Context,
        target: &Target,
        options: &WatchOptions,
    ) -> Result<(Revision, WatchStream), Status> {
        let mut started = self.begin(context, target, options).await?;
        started.plan.follows = false;
        Ok((started.cursor, self.event_stream(&target.kind, started)))
    }

    async fn begin(
        &self,
        context: &Context,
        target: &Target,
        options: &WatchOptions,
    ) -> Result<StartedWatch, Status> {
        self.authorize_selection(context, "watch", target, options.field_selector.as_deref())
            .await?;
        if target.kind.is_virtual() || target.kind.review().is_some() {
            return Err(not_supported(&target.kind, "watch"));
        }
        let selection = Selection::for_watch(target, options)?;
        let permit = self.0.watches.try_acquire(Some(limit_key(&context.user.name)))?;
        let consistency = ReadConsistency::parse(options.resource_version.as_deref())?;
        let sends_initial = match (options.send_initial_events, consistency) {
            (Some(sends), _) => sends,
            (None, consistency) => !matches!(consistency, ReadConsistency::AtLeast(_)),
        };
        match consistency {
            ReadConsistency::Linearizable => self.read_barrier(context).await?,
            ReadConsistency::Any => {}
            ReadConsistency::AtLeast(revision) => self.wait_revision(revision).await?,
        }
        let reader = WatchReader::new(Arc::new(self.store().clone()), target, selection);
        let snapshot = self.store().snapshot();
        let cursor = match consistency {
            ReadConsistency::AtLeast(revision) if !sends_initial => {
                reader.check_history(revision)?;
                revision
            }
            _ => snapshot.revision(),
        };
        let plan = Plan {
            initial: sends_initial.then(|| snapshot.indexed(target.kind.resource())),
            marks_initial_end: options.bookmarks && options.send_initial_events == Some(true),
            ..Plan::following(options, &*self.options().random)
        };
        Ok(StartedWatch { permit, hold: reader.hold(cursor), reader, cursor, plan })
    }

    /// The events of a watch, in the version of its kind.
    fn event_stream(&self, kind: &Kind, started: StartedWatch) -> WatchStream {
        if started.reader.needs_webhook() {
            return self.converted_events(kind, started);
        }
        let events = stream(started);
        if kind.is_stored() && kind.definition().is_none() {
            return Box::pin(events);
        }
        let server = self.clone();
        let kind = kind.clone();
        let converted = events.then(move |event| {
            let server = server.clone();
            let kind = kind.clone();
            async move {
                let kind = server.current_kind(&kind)?;
                server.convert_event(&kind, event?).await
            }
        });
        // The stream ends after an error.
        let converted = converted.scan(false, |has_failed, event| {
            let is_over = std::mem::replace(has_failed, event.is_err());
            std::future::ready((!is_over).then_some(event))
        });
        Box::pin(converted)
    }
}

/// Continues a watch that a replica has begun: sends the events after `from` from a gateway's own
/// buffer. These objects are already in the version of the target's kind.
pub(crate) fn follow_relay(
    relay: RemoteHistory,
    watches: &Arc<ConcurrencyLimiter>,
    target: &Target,
    options: &WatchOptions,
    from: Revision,
) -> Result<WatchStream, Status> {
    let selection = Selection::for_watch(target, options)?;
    let permit = watches.try_acquire(None)?;
    let reader = WatchReader::new(Arc::new(relay), target, selection);
    let events = stream(StartedWatch {
        permit,
        hold: reader.hold(from),
        reader,
        cursor: from,
        plan: Plan::following(options, &SystemRandom),
    });
    Ok(Box::pin(events))
}

pub(crate) struct Plan {
    pub(crate) initial: Option<IndexedCollection>,
    pub(crate) marks_initial_end: bool,
    pub(crate) bookmarks: bool,
    bookmark_interval: Duration,
    pub(crate) timeout: Duration,
    /// Continues after the initial events.
    pub(crate) follows: bool,
}

impl Plan {
    /// The plan of a watch without initial events.
    fn following(options: &WatchOptions, random: &dyn Random) -> Self {
        let requested = options.timeout.filter(|timeout| !timeout.is_zero());
        let timeout = requested.unwrap_or_else(|| {
            MIN_TIMEOUT + Duration::from_millis(random.below(MIN_TIMEOUT.as_millis() as u64))
        });
        Self {
            initial: None,
            marks_initial_end: false,
            bookmarks: options.bookmarks,
            bookmark_interval: BOOKMARK_INTERVAL,
            timeout,
            follows: true,
        }
    }
}

fn progress_interval(n_watches: usize) -> Duration {
    PROGRESS_INTERVAL.max(Duration::from_secs((n_watches / PROGRESS_CHECKS_PER_SECOND) as u64))
}

fn stream(
    started: StartedWatch,
) -> impl futures::Stream<Item = Result<WatchEvent, Status>> + Send + 'static {
    let StartedWatch { permit, reader, mut cursor, hold, plan } = started;
    async_stream::stream! {
        let mut hold = Some(hold);
        // A single timer for the end and for all bookmarks, because it is polled with every event.
        let timer = tokio::time::sleep(plan.timeout);
        tokio::pin!(timer);
        let end = timer.deadline();
        if let Some(objects) = plan.initial {
            for object in reader.initial(&objects) {
                METRICS.watch_events_total.inc();
                yield Ok(WatchEvent::Added(object));
            }
        }
        if plan.marks_initial_end {
            yield Ok(WatchEvent::Bookmark { revision: cursor, initial_end: true });
        }
        if !plan.follows {
            return;
        }
        let next_check = |bookmark_due: Instant| {
            end.min(bookmark_due).min(Instant::now() + progress_interval(permit.n_in_use()))
        };
        let mut bookmark_due = Instant::now() + plan.bookmark_interval;
        if plan.bookmarks {
            timer.as_mut().reset(next_check(bookmark_due));
        }
        let mut last_bookmark = cursor;
        loop {
            let batch = match reader.next_batch(&mut cursor) {
                Ok(batch) => batch,
                Err(status) => {
                    yield Err(status);
                    return;
                }
            };
            for event in batch.events {
                METRICS.watch_events_total.inc();
                yield Ok(event);
            }
            if batch.has_more {
                // A watch that selects few events would otherwise keep its thread until it has read
                // the whole ring.
                tokio::task::yield_now().await;
            } else {
                drop(hold.take());
            }
            tokio::select! {
                // In this order, so that a watch ends in time even if there are always new events.
                biased;
                () = &mut timer => {
                    reader.advance(&mut cursor);
                    if timer.deadline() >= end {
                        break;
                    }
                    let is_due = Instant::now() >= bookmark_due;
                    if is_due {
                        bookmark_due = Instant::now() + plan.bookmark_interval;
                    }
                    timer.as_mut().reset(next_check(bookmark_due));
                    if cursor > last_bookmark && (is_due || reader.is_far_behind(last_bookmark)) {
                        last_bookmark = cursor;
                        yield Ok(WatchEvent::Bookmark { revision: cursor, initial_end: false });
                    }
                }
                () = reader.notified() => {}
            }
        }
        if plan.bookmarks {
            yield Ok(WatchEvent::Bookmark { revision: cursor, initial_end: false });
        }
    }
}
