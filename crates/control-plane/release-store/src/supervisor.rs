//! The leader's part: ends the releases whose commands have disappeared, and deletes what is no
//! longer needed.
//!
//! To take a release over, the leader gives its lock a new token, with which the command can no
//! longer write. The leader then runs the code of the command, as the release's author, and renews
//! the lock as the command did. If the leader dies too, the next leader takes over in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kontiki_apiserver::User;
use kontiki_base::clock::SystemClock;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::status::Status;
use kontiki_base::ticks;
use kontiki_releases::{Commit, Ending, LEASE, Outcome, Progress, Supervision};
use kontiki_replication::{Changes, Lane, ReplicatedStore};
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Op, Precondition, Proposal};
use tokio::time::Instant;

use crate::project::{Lock, Project};
use crate::{contents, records};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// A command that is alive but stuck loses its lock after this time.
const MAX_LOCK_TIME: Duration = Duration::from_secs(12 * 3600);
/// A release is recorded as failed once this many attempts to end it have been cut off.
pub(crate) const MAX_TAKEOVERS: u32 = 10;
/// Further releases wait until one of these has ended.
const MAX_CONCURRENT_TAKEOVERS: usize = 32;
const MAX_DELETIONS_PER_SWEEP: usize = 500;

/// What is needed to end a release in place of its command.
#[derive(Debug, Clone)]
pub struct Takeover {
    pub author: User,
    pub namespace: String,
    pub project: String,
    pub number: u64,
    pub commit: Option<Commit>,
    /// The new token of the lock.
    pub token: String,
    pub supervision: Supervision,
    pub progress: Progress,
    /// The objects before the release, in Base64.
    pub contents: String,
}

/// Finishes or rolls back a release, and records its outcome. An error says why that has failed.
pub type Resume = Arc<dyn Fn(Takeover) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// What this leader has seen of one lock. The times are from this leader's own clock.
#[derive(Clone, Copy)]
struct Observed {
    first: Instant,
    n_renewals: u64,
    renewed: Instant,
}

/// Runs for one term of a leader. `store` must be fenced to that term.
pub async fn supervise(store: impl ReplicatedStore, resume: Resume) {
    let store: &dyn ReplicatedStore = &store;
    let sweeping = async {
        loop {
            ticks::next(SWEEP_INTERVAL).await;
            sweep(store).await;
        }
    };
    tokio::join!(watch_locks(store, &resume), sweeping);
}

async fn watch_locks(store: &dyn ReplicatedStore, resume: &Resume) {
    let changes = Changes::of_resource(store.store(), CONFIGURATION);
    // By token.
    let mut observed: BTreeMap<String, Observed> = BTreeMap::new();
    let mut ending_tokens = BTreeSet::new();
    let mut endings = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let earlier = std::mem::take(&mut observed);
        for project in records::list(&store.store().snapshot(), None) {
            let Some(lock) = &project.lock else { continue };
            let seen = observe(earlier.get(&lock.token).copied(), lock, now);
            observed.insert(lock.token.clone(), seen);
            let has_expired = lock.is_abandoned
                || now - seen.renewed >= LEASE
                || now - seen.first >= MAX_LOCK_TIME;
            if has_expired
                && endings.len() < MAX_CONCURRENT_TAKEOVERS
                && ending_tokens.insert(lock.token.clone())
            {
                endings.push(end(store, resume, project.clone(), lock.clone()));
            }
        }
        tokio::select! {
            Some(token) = endings.next() => drop(ending_tokens.remove(&token)),
            () = changes.next(), if observed.is_empty() => {}
            () = ticks::next(CHECK_INTERVAL), if !observed.is_empty() => {}
        }
    }
}

fn observe(earlier: Option<Observed>, lock: &Lock, now: Instant) -> Observed {
    match earlier {
        Some(earlier) if earlier.n_renewals == lock.n_renewals => earlier,
        _ => Observed {
            first: earlier.map_or(now, |it| it.first),
            n_renewals: lock.n_renewals,
            renewed: now,
        },
    }
}

/// Frees an expired lock, after ending its release if it has one. Returns the lock's old token.
async fn end(
    store: &dyn ReplicatedStore,
    resume: &Resume,
    project: Arc<Project>,
    expired: Lock,
) -> String {
    if let Err(status) = try_end(store, resume, &project, &expired).await {
        let Project { namespace, name, .. } = &*project;
        tracing::warn!(namespace, project = name, "failed to end a release: {}", status.message);
    }
    expired.token
}

async fn try_end(
    store: &dyn ReplicatedStore,
    resume: &Resume,
    project: &Project,
    expired: &Lock,
) -> Result<(), Status> {
    let names = (project.namespace.as_str(), project.name.as_str());
    let token = SystemRandom.uuid();
    let taken = records::update(store, names, |it| Ok(take_lock(it, expired, &token))).await?;
    let Some(taken) = taken else { return Ok(()) };

    let stored = taken.running(&token);
    let contents = stored.and_then(|it| contents::read(&store.store().snapshot(), &it.contents_id));
    let (Some(stored), Some(lock)) = (stored, taken.lock.clone()) else { return Ok(()) };
    let number = stored.release.number;
    tracing::info!(namespace = names.0, project = names.1, number, "taking over a release");
    let result = match (lock.supervision, contents) {
        (None, _) => Err("Its changes were left as they were.".to_owned()),
        (_, None) => {
            Err("The cluster lacks the earlier objects, so it changed nothing.".to_owned())
        }
        _ if lock.n_takeovers > MAX_TAKEOVERS => {
            Err(format!("The cluster gave up after {MAX_TAKEOVERS} attempts to end it."))
        }
        (Some(supervision), Some(contents)) => {
            let takeover = Takeover {
                author: lock.author.into(),
                namespace: taken.namespace.clone(),
                project: taken.name.clone(),
                number,
                commit: stored.release.commit.clone(),
                token: token.clone(),
                supervision,
                progress: lock.progress,
                contents,
            };
            resume(takeover).await.map_err(|it| format!("The cluster failed to end it: {it}"))
        }
    };
    let Err(problem) = result else { return Ok(()) };

    let message = format!("The command disappeared during the release. {problem}");
    let ending = Ending { outcome: Outcome::Failed, message, ..Ending::default() };
    let record_failure = |project: &mut Project| {
        if project.running(&token).is_some() {
            project.finish(&token, &ending, SystemClock::shared().unix_ms());
        }
        Ok(())
    };
    records::update(store, names, record_failure).await
}

/// Gives the lock the new `token`, and returns the project. Returns `None` if the lock has changed
/// hands, or if it had no release and is now free.
fn take_lock(project: &mut Project, expired: &Lock, token: &str) -> Option<Project> {
    let lock = project.lock.as_mut()?;
    if lock.token == expired.token && lock.has_release {
        token.clone_into(&mut lock.token);
        lock.is_abandoned = false;
        lock.n_takeovers += 1;
    } else if lock.token == expired.token {
        project.lock = None;
    }
    project.running(token).is_some().then(|| project.clone())
}

/// Deletes the projects of deleted namespaces, and the contents that no release refers to.
async fn sweep(store: &dyn ReplicatedStore) {
    let snapshot = store.store().snapshot();
    // A record that cannot be decoded may refer to any contents.
    let Some(projects) = Option::<Vec<_>>::from_iter(records::read_all(&snapshot, None)) else {
        return;
    };
    let (orphaned, kept): (Vec<_>, Vec<_>) =
        projects.iter().partition(|it| it.lock.is_none() && records::is_orphaned(&snapshot, it));
    let ids = kept.iter().flat_map(|it| &it.releases).map(|it| it.contents_id.as_str());
    let mut ops = contents::deletions(&snapshot, &ids.collect());
    for project in orphaned {
        let record = records::record(&project.namespace, &project.name);
        let pre = Precondition { uid: None, revision: record.revision(&snapshot) };
        ops.push(Op::Delete { key: record.key(), pre });
    }
    drop(snapshot);
    ops.truncate(MAX_DELETIONS_PER_SWEEP);
    if !ops.is_empty()
        && let Err(error) = store.propose(Proposal::batch(ops), Lane::System).await
    {
        tracing::debug!(%error, "failed to delete old releases");
    }
}
