//! Watches that a replica starts and this process continues.

use std::sync::Arc;

use axum::body::Body;
use futures::StreamExt as _;
use http::header::UPGRADE;
use http::{HeaderMap, Method};
use kontiki_apiserver::watch::redefinition::end_when_idle;
use kontiki_apiserver::watch::relay::Watches;
use kontiki_apiserver::{Target, WatchOptions};
use kontiki_base::clock::SystemClock;
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::Revision;

use super::definitions::Definitions;
use super::rings::Ring;
use crate::encoding::accept::{self, EndpointType, Format};
use crate::encoding::respond::Response;
use crate::encoding::transform::Transformer;
use crate::encoding::watch::{self, FrameCache, RESUME_FROM};
use crate::routing::query;
use crate::routing::route::{ParsedRequest, Route, is_watch};
use crate::server::graceful_shutdown::LongRunning;

/// State shared by all watches of the gateway.
pub struct SharedWatchState {
    watches: Watches,
    frame_cache: Arc<FrameCache>,
}

impl SharedWatchState {
    pub fn new(max_watches: usize) -> Self {
        Self { watches: Watches::new(max_watches), frame_cache: Arc::default() }
    }
}

/// A parsed watch request that the gateway can serve from a ring.
pub struct PreparedWatch {
    target: Target,
    options: WatchOptions,
    transformer: Transformer,
    format: Format,
}

/// Parses a watch request. Returns `None` for other requests, and for watches that a replica has to
/// serve or reject.
pub fn prepare(
    parsed: &ParsedRequest,
    method: &Method,
    headers: &HeaderMap,
) -> Option<PreparedWatch> {
    let Route::Resource(resource) = &parsed.route else {
        return None;
    };
    let target = &resource.target;
    let is_eligible = *method == Method::GET
        && is_watch(resource, &parsed.query)
        && target.subresource.is_none()
        && target.kind.review().is_none()
        && !headers.contains_key(UPGRADE);
    if !is_eligible {
        return None;
    }
    let options = query::watch_options(&parsed.query).ok()?;
    let endpoint = EndpointType::for_kind(&target.kind);
    let negotiated = accept::negotiate(headers, endpoint).ok()?;
    negotiated.format.stream_type()?;
    let now_unix_ms = SystemClock::shared().unix_ms();
    let kind = target.kind.clone();
    let query = &parsed.query;
    let transformer = Transformer::new(kind, negotiated, query, now_unix_ms);
    Some(PreparedWatch {
        transformer: transformer.ok()?,
        target: target.clone(),
        options,
        format: negotiated.format,
    })
}

/// The revision after which the gateway has to continue a watch that a replica has started. `None`
/// for other responses.
pub fn take_resume_revision(response: &mut Response) -> Result<Option<Revision>, Status> {
    let Some(from) = response.headers_mut().remove(RESUME_FROM) else {
        return Ok(None);
    };
    let revision = from.to_str().ok().and_then(|text| text.parse().ok());
    revision.map(Some).ok_or_else(|| {
        Status::internal("a replica sent an invalid revision to resume the watch from")
    })
}

impl PreparedWatch {
    pub fn kind(&self) -> &Kind {
        &self.target.kind
    }

    /// Appends the events of the ring to the initial events that a replica has sent.
    pub fn resume(
        self,
        shared: &SharedWatchState,
        definitions: &Definitions,
        ring: Arc<Ring>,
        from: Revision,
        initial: Response,
    ) -> Result<Response, Status> {
        let relay = ring.relay.clone();
        let mut events = shared.watches.follow(relay, &self.target, &self.options, from)?;
        if self.kind().definition().is_some() {
            events = end_when_idle(events, definitions.redefined(self.kind().clone()));
        }
        let encoder = watch::EventEncoder {
            transformer: self.transformer,
            format: self.format,
            frame_cache: Arc::clone(&shared.frame_cache),
        };
        let frames = watch::frames(events, encoder).map(move |frame| {
            // The ring lives as long as somebody watches it.
            let _held = &ring;
            Ok(frame)
        });
        let (mut parts, body) = initial.into_parts();
        parts.extensions.insert(LongRunning);
        // If the replica's body fails, the watch ends: nothing is read from a body after an error.
        let body = Body::from_stream(body.into_data_stream().chain(frames));
        Ok(Response::from_parts(parts, body))
    }
}
