//! Watch: follows the store's recent events from a position, with a filter.
//!
//! The store only notifies a watch of events that may interest it. There is no queue per watch: each reads the shared events at
//! its own pace. If events are dropped before a slow watch has read them, it ends with a 410.
//!
//! ```text
//! start ─▶ initial ADDED (no or "0" revision, or sendInitialEvents) ─▶ [bookmark: initial end] ─▶ follow ─▶ end
//!                                                          follow: events | bookmark each minute | 410 | timeout
//! ```

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kontiki_base::concurrency::{Place, Places};
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_base::random::{Random, SystemRandom};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Relay, Revision, Snapshot};
use tokio::time::Instant;

use crate::errors::not_supported;
use crate::follow::Follow;
use crate::options::{Context, Target, WatchEvent, WatchOptions};
use crate::revision::Wanted;
use crate::selection::Selection;
use crate::server::ApiServer;
use crate::service_accounts::whose_share;

/// Events of a watch; ends after a failure or at the timeout.
pub type WatchStream = BoxStream<'static, Result<WatchEvent, Status>>;

/// Between bookmarks, about; upstream's is a minute.
pub(crate) const BOOKMARK_EVERY: Duration = Duration::from_secs(55);
/// Shortest life of a watch that names no timeout; upstream's `--min-request-timeout`.
const MIN_TIMEOUT: Duration = Duration::from_secs(1800);

/// Limits the number of watches in a process.
pub(crate) fn places() -> Arc<Places> {
    let (all, of_user) = (limits::WATCHES, limits::WATCHES_PER_USER);
    Places::new("watches", all, of_user, &METRICS.watches)
}

/// A watch that was accepted, before its first event.
pub(crate) struct Begun {
    pub(crate) place: Place,
    pub(crate) follow: Follow,
    pub(crate) cursor: Revision,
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
        let begun = self.begin(context, target, options).await?;
        Ok(self.shown_events(&target.kind, begun))
    }

    /// Begins a watch that a gateway will continue. Returns the initial events, and the revision after which the gateway has to
    /// continue.
    pub async fn begin_watch(
        &self,
        context: &Context,
        target: &Target,
        options: &WatchOptions,
    ) -> Result<(Revision, WatchStream), Status> {
        let mut begun = self.begin(context, target, options).await?;
        begun.plan.follows = false;
        Ok((begun.cursor, self.shown_events(&target.kind, begun)))
    }

    async fn begin(
        &self,
        context: &Context,
        target: &Target,
        options: &WatchOptions,
    ) -> Result<Begun, Status> {
        self.authorize_selection(context, "watch", target, options.field_selector.as_deref())
            .await?;
        if target.kind.is_observed() || target.kind.review().is_some() {
            return Err(not_supported(&target.kind, "watch"));
        }
        let selection = Selection::parse(
            target,
            options.label_selector.as_deref(),
            options.field_selector.as_deref(),
        )?;
        let place = self.0.watches.take(Some(whose_share(&context.user.name)))?;
        let wanted = Wanted::parse(options.resource_version.as_deref())?;
        let sends_initial = match (options.send_initial_events, wanted) {
            (Some(sends), _) => sends,
            (None, wanted) => !matches!(wanted, Wanted::AtLeast(_)),
        };
        match wanted {
            Wanted::Newest => self.read_barrier(context).await?,
            Wanted::Any => {}
            Wanted::AtLeast(revision) => self.wait_revision(revision).await?,
        }
        let follow = Follow::new(Arc::new(self.store().clone()), target, selection);
        let snapshot = self.store().snapshot();
        let cursor = match wanted {
            Wanted::AtLeast(revision) if !sends_initial => {
                follow.check_history(revision)?;
                revision
            }
            _ => snapshot.revision(),
        };
        let plan = Plan {
            initial: sends_initial.then_some(snapshot),
            marks_initial_end: options.bookmarks && options.send_initial_events == Some(true),
            ..Plan::following(options, &*self.options().random)
        };
        Ok(Begun {
            place,
            follow,
            cursor,
            plan,
        })
    }

    /// The events of a watch, in the version of its kind.
    fn shown_events(&self, kind: &Kind, begun: Begun) -> WatchStream {
        if begun.follow.takes_webhook(kind) {
            return self.converted_events(kind, begun);
        }
        let events = stream(begun);
        if kind.is_stored() && kind.definition().is_none() {
            return Box::pin(events);
        }
        let (server, kind) = (self.clone(), kind.clone());
        let shown = events.then(move |event| {
            let (server, kind) = (server.clone(), kind.clone());
            async move {
                let kind = server.current_kind(&kind)?;
                server.shown_event(&kind, event?).await
            }
        });
        // The stream ends after an error.
        let shown = shown.scan(false, |has_failed, event| {
            let is_over = std::mem::replace(has_failed, event.is_err());
            std::future::ready((!is_over).then_some(event))
        });
        Box::pin(shown)
    }
}

/// Continues a watch that a replica has begun: sends the events after `from` from a gateway's own buffer. These objects are
/// already in the version of the target's kind.
pub(crate) fn follow_relay(
    relay: Relay,
    watches: &Arc<Places>,
    target: &Target,
    options: &WatchOptions,
    from: Revision,
) -> Result<WatchStream, Status> {
    let selection = Selection::parse(
        target,
        options.label_selector.as_deref(),
        options.field_selector.as_deref(),
    )?;
    let events = stream(Begun {
        place: watches.take(None)?,
        follow: Follow::new(Arc::new(relay), target, selection),
        cursor: from,
        plan: Plan::following(options, &SystemRandom),
    });
    Ok(Box::pin(events))
}

pub(crate) struct Plan {
    pub(crate) initial: Option<Snapshot>,
    pub(crate) marks_initial_end: bool,
    pub(crate) bookmarks: bool,
    pub(crate) timeout: Duration,
    /// Continues after the initial events.
    pub(crate) follows: bool,
}

impl Plan {
    /// Of a watch without initial events.
    fn following(options: &WatchOptions, random: &dyn Random) -> Self {
        let asked = options.timeout.filter(|timeout| !timeout.is_zero());
        let timeout = asked.unwrap_or_else(|| {
            MIN_TIMEOUT + Duration::from_millis(random.below(MIN_TIMEOUT.as_millis() as u64))
        });
        Self {
            initial: None,
            marks_initial_end: false,
            bookmarks: options.bookmarks,
            timeout,
            follows: true,
        }
    }
}

fn stream(
    begun: Begun,
) -> impl futures::Stream<Item = Result<WatchEvent, Status>> + Send + 'static {
    let Begun {
        place,
        follow,
        mut cursor,
        plan,
    } = begun;
    async_stream::stream! {
        let _place = place;
        // A single timer for the end and for all bookmarks, because it is polled with every event.
        let alarm = tokio::time::sleep(plan.timeout);
        tokio::pin!(alarm);
        let end = alarm.deadline();
        if let Some(snapshot) = plan.initial {
            for object in follow.initial(&snapshot) {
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
        let next_bookmark = || end.min(Instant::now() + BOOKMARK_EVERY);
        if plan.bookmarks {
            alarm.as_mut().reset(next_bookmark());
        }
        let mut marked = cursor;
        loop {
            let batch = match follow.next_batch(&mut cursor) {
                Ok(batch) => batch,
                Err(status) => {
                    yield Err(status);
                    return;
                }
            };
            for event in batch.into_iter().flatten() {
                METRICS.watch_events_total.inc();
                yield Ok(event);
            }
            tokio::select! {
                // In this order, so that a watch ends in time even if there are always new events.
                biased;
                () = &mut alarm => {
                    follow.advance(&mut cursor);
                    if alarm.deadline() >= end {
                        break;
                    }
                    alarm.as_mut().reset(next_bookmark());
                    if cursor > marked {
                        marked = cursor;
                        yield Ok(WatchEvent::Bookmark { revision: cursor, initial_end: false });
                    }
                }
                () = follow.woken() => {}
            }
        }
        if plan.bookmarks {
            yield Ok(WatchEvent::Bookmark { revision: cursor, initial_end: false });
        }
    }
}
