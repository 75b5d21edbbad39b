//! Decides from the results of requests whether a site fails.
//!
//! The first failed request begins an *episode*. The episode lasts while no request succeeds, or
//! while a large share of the requests for several paths fails. One bad URL on a working site
//! therefore never gives a lasting episode. A URL that also succeeds is not a bad one, so it
//! counts like several paths. Some APIs have only one URL.
//!
//! Outside of an episode, a successful request only reads three flags.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use http::{StatusCode, Uri};
use kontiki_routes::failures::{Failure, Stage};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::Cause;
use crate::record::CLIENT_CLOSED;

/// The share of failed requests is judged for intervals of this length.
const INTERVAL: Duration = Duration::from_secs(10);
/// While requests fail and succeed in turn, an interval lasts until it has this many requests, or
/// for `MAX_INTERVAL`. With fewer, one broken pod out of two can stay below `MIN_FAILED_PERCENT`.
const MIN_JUDGED_REQUESTS: u64 = 4;
const MAX_INTERVAL: Duration = Duration::from_mins(1);
/// An episode continues while this share of the requests fails. It is below one half, so that one
/// broken pod out of two is reported steadily.
const MIN_FAILED_PERCENT: u64 = 35;
/// A visitor who leaves after waiting this long for a response counts as a failed request. Most
/// visitors of a hanging site give up before the proxy's own time-out.
const MIN_ABANDONED_WAIT: Duration = Duration::from_secs(2);
/// Without requests, an episode ends after this time, because nothing shows that it still lasts.
const MAX_IDLE: Duration = Duration::from_mins(30);
/// Replaces `MAX_IDLE` if the pod that has failed last is gone.
const MAX_IDLE_AFTER_REPLACEMENT: Duration = Duration::from_mins(2);
/// Only this much of a path, and of a query, is hashed.
const MAX_HASHED_BYTES: usize = 64;

/// Tells URLs apart without keeping them. The default is that of `/`, and stands for the whole
/// site.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UrlHash {
    path: u32,
    path_and_query: u32,
}

impl UrlHash {
    pub fn of(url: &Uri) -> Self {
        let extend = |hash: u32, text: &str| {
            let bytes = text.bytes().take(MAX_HASHED_BYTES);
            bytes.fold(hash, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte.into()))
        };
        let path = extend(0, url.path().trim_start_matches('/'));
        Self { path, path_and_query: extend(path, url.query().unwrap_or_default()) }
    }
}

/// A request or a connection that has failed through no fault of its client.
#[derive(Debug, Clone, Copy)]
pub struct FailedRequest {
    pub cause: Cause,
    /// The status of the response, if the request got one.
    pub status: Option<StatusCode>,
    pub pod: Option<SocketAddr>,
    pub url: UrlHash,
    pub started: Instant,
    pub stage: Stage,
}

impl FailedRequest {
    /// Returns the cause and the stage if a request with this result shows that the site fails.
    /// `waited` is how long the client has waited for a pod's response, if it has.
    pub fn classify(
        status: StatusCode,
        cause: Option<Cause>,
        waited: Option<Duration>,
    ) -> Option<(Cause, Stage)> {
        if status == CLIENT_CLOSED {
            let has_given_up = waited.is_some_and(|it| it >= MIN_ABANDONED_WAIT);
            return has_given_up.then_some((Cause::ReadTimeout, Stage::Response));
        }
        // These two codes reject an unusual request, as scanners send them.
        let rejections = [StatusCode::NOT_IMPLEMENTED, StatusCode::HTTP_VERSION_NOT_SUPPORTED];
        if !status.is_server_error() || rejections.contains(&status) {
            return None;
        }
        let cause = cause?;
        Some((cause, cause.stage()?))
    }

    fn describe(&self) -> String {
        match (self.cause, self.status) {
            (Cause::Pod, Some(status)) if status.is_redirection() => {
                format!("the pod redirected the visitor to the same URL ({})", status.as_u16())
            }
            (Cause::Pod, Some(status)) => format!("the pod responded with {}", status.as_u16()),
            (_, Some(CLIENT_CLOSED)) => "the visitor gave up before the pod responded".to_owned(),
            (cause, Some(status)) => format!("{} ({})", cause.text(), status.as_u16()),
            (cause, None) => cause.text().to_owned(),
        }
    }
}

#[derive(Default)]
pub struct Tally {
    has_worked: AtomicBool,
    /// Whether a request has succeeded since the last call of `settle`, which notes the time.
    has_new_success: AtomicBool,
    succeeded_at: Mutex<Option<Instant>>,
    /// Whether `episode` is set.
    is_failing: AtomicBool,
    /// The requests that have succeeded since the last failure of the episode.
    n_recent_successes: AtomicU64,
    /// The hash of the URL that has failed last.
    failed_url: AtomicU32,
    /// Whether a request for that URL has succeeded in the current interval.
    has_failed_url_succeeded: AtomicBool,
    episode: Mutex<Option<Episode>>,
}

struct Episode {
    started: Instant,
    last: FailedRequest,
    last_at: Instant,
    n_failed: u64,
    is_broad: bool,
    /// Whether a request has succeeded in the last complete interval that had requests.
    is_partial: bool,
    /// Whether a request has failed after another one had succeeded.
    is_intermittent: bool,
    interval: Interval,
}

struct Interval {
    started: Instant,
    n_failed: u64,
    n_succeeded: u64,
    is_broad: bool,
}

impl Interval {
    fn new(started: Instant) -> Self {
        Self { started, n_failed: 0, n_succeeded: 0, is_broad: false }
    }

    fn n_requests(&self) -> u64 {
        self.n_failed + self.n_succeeded
    }

    fn shows_failure(&self) -> bool {
        self.n_succeeded == 0
            || self.is_broad && self.n_failed * 100 >= self.n_requests() * MIN_FAILED_PERCENT
    }
}

impl Tally {
    pub fn has_worked(&self) -> bool {
        self.has_worked.load(Ordering::Relaxed)
    }

    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Counts a response of a pod that is not a server error.
    pub fn succeed(&self, url: UrlHash) {
        if self.is_failing() {
            self.n_recent_successes.fetch_add(1, Ordering::Relaxed);
            if url.path_and_query == self.failed_url.load(Ordering::Relaxed) {
                self.has_failed_url_succeeded.store(true, Ordering::Relaxed);
            }
        }
        if !self.has_worked() {
            self.has_worked.store(true, Ordering::Relaxed);
        }
        if !self.has_new_success.load(Ordering::Relaxed) {
            self.has_new_success.store(true, Ordering::Relaxed);
        }
    }

    /// The time since the last successful request. Returns `None` if the site fails here, or if
    /// that request is older than any idle episode on another node can be.
    pub fn success_age(&self, now: Instant) -> Option<Duration> {
        let age = now.duration_since((*self.succeeded_at.lock())?);
        (!self.is_failing() && age < MAX_IDLE).then_some(age)
    }

    pub fn fail(&self, request: FailedRequest) {
        let now = Instant::now();
        let mut episode = self.episode.lock();
        let n_succeeded = self.n_recent_successes.swap(0, Ordering::Relaxed);
        self.failed_url.store(request.url.path_and_query, Ordering::Relaxed);
        self.is_failing.store(true, Ordering::Relaxed);
        let episode = episode.get_or_insert_with(|| Episode {
            started: request.started,
            last: request,
            last_at: now,
            n_failed: 0,
            is_broad: false,
            is_partial: false,
            is_intermittent: false,
            interval: Interval::new(now),
        });
        let is_broad = request.stage != Stage::Response
            || request.url == UrlHash::default()
            || request.url.path != episode.last.url.path;
        episode.last = request;
        episode.last_at = now;
        episode.n_failed += 1;
        episode.is_broad |= is_broad;
        episode.is_intermittent |= n_succeeded > 0;
        episode.interval.n_failed += 1;
        episode.interval.n_succeeded += n_succeeded;
        episode.interval.is_broad |= is_broad;
    }

    /// Takes note that probes have connected to all backends at this time. That ends an episode
    /// whose requests did not get as far.
    pub fn note_reached(&self, at: Instant) {
        self.end_if(|episode| episode.last.stage != Stage::Response && episode.last_at < at);
    }

    /// Judges the current interval if it is complete. `is_listed` tells whether a pod is still an
    /// endpoint.
    pub fn settle(&self, now: Instant, is_listed: impl Fn(SocketAddr) -> bool) {
        if self.has_new_success.swap(false, Ordering::Relaxed) {
            *self.succeeded_at.lock() = Some(now);
        }
        self.end_if(|episode| {
            let n_requests =
                episode.interval.n_requests() + self.n_recent_successes.load(Ordering::Relaxed);
            let needs_more_requests =
                episode.is_partial && episode.is_intermittent && n_requests < MIN_JUDGED_REQUESTS;
            let length = if needs_more_requests { MAX_INTERVAL } else { INTERVAL };
            if now < episode.interval.started + length {
                return false;
            }
            let mut interval = std::mem::replace(&mut episode.interval, Interval::new(now));
            interval.n_succeeded += self.n_recent_successes.swap(0, Ordering::Relaxed);
            interval.is_broad |= self.has_failed_url_succeeded.swap(false, Ordering::Relaxed);
            if interval.n_requests() > 0 {
                episode.is_partial = interval.n_succeeded > 0;
                return !interval.shows_failure();
            }
            let is_replaced = episode.last.pod.is_some_and(|pod| !is_listed(pod));
            let max_idle = if is_replaced { MAX_IDLE_AFTER_REPLACEMENT } else { MAX_IDLE };
            episode.is_partial || now >= episode.last_at + max_idle
        });
    }

    fn end_if(&self, is_over: impl FnOnce(&mut Episode) -> bool) {
        if self.is_failing() {
            let mut episode = self.episode.lock();
            episode.take_if(is_over);
            self.is_failing.store(episode.is_some(), Ordering::Relaxed);
        }
    }

    /// Describes the current episode. The fields that identify the rule are left empty.
    pub fn failure(&self, now: Instant) -> Option<Failure> {
        let episode = self.episode.lock();
        let Episode { started, last, last_at, n_failed, is_broad, is_partial, .. } =
            episode.as_ref()?;
        Some(Failure {
            stage: last.stage,
            cause: last.cause.label().to_owned(),
            error: last.describe(),
            pod: last.pod.map(|it| it.ip()),
            age_s: now.duration_since(*started).as_secs(),
            span_s: last_at.duration_since(*started).as_secs(),
            n_failed: *n_failed,
            is_partial: *is_partial,
            is_broad: *is_broad,
            ..Failure::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn request(path: &str, cause: Cause) -> FailedRequest {
        FailedRequest {
            cause,
            status: Some(StatusCode::INTERNAL_SERVER_ERROR),
            pod: Some(([10, 0, 0, 1], 80).into()),
            url: UrlHash::of(&path.parse().unwrap()),
            started: Instant::now(),
            stage: cause.stage().unwrap(),
        }
    }

    /// In each second, fails the requests for `failing`, and lets `n_good` other requests succeed.
    async fn visit(tally: &Tally, seconds: u64, failing: &[&str], n_good: usize) {
        for _ in 0..seconds {
            failing.iter().for_each(|path| tally.fail(request(path, Cause::Pod)));
            (0..n_good).for_each(|_| tally.succeed(UrlHash::of(&Uri::from_static("/good"))));
            advance(Duration::from_secs(1)).await;
            tally.settle(Instant::now(), |_| true);
        }
    }

    fn age_s(tally: &Tally) -> u64 {
        tally.failure(Instant::now()).map_or(0, |it| it.age_s)
    }

    #[tokio::test(start_paused = true)]
    async fn episode_lasts_until_a_request_succeeds_even_without_visitors() {
        let tally = Tally::default();
        visit(&tally, 60, &["/buy"], 0).await;
        visit(&tally, 600, &[], 0).await;
        let failure = tally.failure(Instant::now()).unwrap();
        assert_eq!((failure.age_s, failure.span_s, failure.n_failed), (660, 59, 60));
        assert_eq!(failure.error, "the pod responded with 500");
        visit(&tally, 1, &[], 1).await;
        visit(&tally, 10, &[], 0).await;
        assert!(!tally.is_failing());
    }

    #[tokio::test(start_paused = true)]
    async fn one_bad_url_or_a_small_share_of_errors_gives_no_lasting_episode() {
        for (failing, n_good) in [
            (&["/bad"; 20][..], 1),
            (&["/good?bad"; 20][..], 1),
            (&["/?bad"; 20][..], 1),
            (&["/a", "/b"][..], 10),
        ] {
            let tally = Tally::default();
            visit(&tally, 125, failing, n_good).await;
            assert!(age_s(&tally) <= INTERVAL.as_secs(), "{failing:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn half_of_the_requests_failing_is_a_partial_failure() {
        for failing in [&["/a", "/b"], &["/", "/"], &["/good", "/good"]] {
            let tally = Tally::default();
            visit(&tally, 120, failing, 2).await;
            assert_eq!(age_s(&tally), 120);
            assert!(tally.failure(Instant::now()).unwrap().is_partial);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_broken_pod_out_of_two_is_a_steady_failure_with_few_visitors() {
        for pause_s in 1..=4 {
            let tally = Tally::default();
            for _ in 0..30 {
                visit(&tally, 1, &["/good"], 0).await;
                visit(&tally, pause_s, &[], 0).await;
                visit(&tally, 1, &[], 1).await;
                visit(&tally, pause_s, &[], 0).await;
            }
            assert_eq!(age_s(&tally), 60 * (pause_s + 1));
            visit(&tally, 2 * MAX_INTERVAL.as_secs(), &[], 0).await;
            assert!(!tally.is_failing());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn success_is_only_reported_while_it_is_recent_and_the_site_works() {
        let tally = Tally::default();
        let success_age_s = || tally.success_age(Instant::now()).map(|it| it.as_secs());
        assert_eq!(success_age_s(), None);
        visit(&tally, 1, &[], 1).await;
        visit(&tally, 20, &[], 0).await;
        assert_eq!(success_age_s(), Some(20));
        advance(MAX_IDLE).await;
        assert_eq!(success_age_s(), None);
        visit(&tally, 20, &["/"], 1).await;
        assert_eq!(success_age_s(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_episode_ends_sooner_if_its_pod_is_gone() {
        let tally = Tally::default();
        visit(&tally, 10, &["/"], 0).await;
        advance(MAX_IDLE_AFTER_REPLACEMENT).await;
        tally.settle(Instant::now(), |_| true);
        assert!(tally.is_failing());
        advance(INTERVAL).await;
        tally.settle(Instant::now(), |_| false);
        assert!(!tally.is_failing());
    }

    #[tokio::test(start_paused = true)]
    async fn later_probe_ends_only_a_failure_to_connect() {
        for (cause, remains) in [(Cause::ConnectRefused, false), (Cause::Pod, true)] {
            let tally = Tally::default();
            tally.fail(request("/", cause));
            tally.note_reached(Instant::now());
            assert!(tally.is_failing());
            tally.note_reached(Instant::now() + INTERVAL);
            assert_eq!(tally.is_failing(), remains);
        }
    }

    #[test]
    fn only_server_errors_and_long_waits_are_failures() {
        let stage = |status, cause, waited_s: Option<u64>| {
            let status = StatusCode::from_u16(status).unwrap();
            let waited = waited_s.map(Duration::from_secs);
            FailedRequest::classify(status, cause, waited).map(|(_, stage)| stage)
        };
        assert_eq!(stage(404, None, Some(5)), None);
        assert_eq!(stage(501, Some(Cause::Pod), Some(0)), None);
        assert_eq!(stage(503, Some(Cause::Maintenance), None), None);
        assert_eq!(stage(503, Some(Cause::RateLimit), None), None);
        assert_eq!(stage(499, None, Some(1)), None);
        assert_eq!(stage(499, None, None), None);
        assert_eq!(stage(499, None, Some(3)), Some(Stage::Response));
        assert_eq!(stage(502, Some(Cause::ConnectRefused), Some(0)), Some(Stage::Connection));
        assert_eq!(stage(503, Some(Cause::NoEndpoints), None), Some(Stage::Endpoints));
    }
}
