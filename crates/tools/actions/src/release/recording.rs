//! Records a release in the cluster: its objects before the first write, and its outcome after the
//! last one.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::retry::Policy;
use kontiki_releases::{Beginning, Commit, Ending, Outcome, Progress, Stage, Step, Supervision};
use serde_json::Value;

use super::contents::{Contents, configuration};
use super::lock::Shared;
use super::{OnFailure, Release, Report};

/// The size limit of the log that the record of a release keeps.
const MAX_LOG_BYTES: usize = 256 << 10;
const OUTCOME_INTERVAL: Duration = Duration::from_secs(1);
/// How long a command that has lost its lock waits for the cluster to end the release.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(1800);

/// What a release is going to write.
pub struct Scope<'a> {
    /// The objects of the release. It must not leave a workload among them unhealthy.
    pub manifests: &'a [Value],
    /// The paths of further objects that the release may change or delete.
    pub other_paths: Vec<String>,
    pub commit: Option<Commit>,
    /// The number of the release to which this one goes back.
    pub restores: Option<u64>,
}

/// The lines for the record of a release. Lines beyond the size limit are left out.
#[derive(Default)]
pub(super) struct Log(RefCell<(Vec<String>, usize)>);

impl Log {
    pub fn push(&self, line: &str) {
        let (lines, size_bytes) = &mut *self.0.borrow_mut();
        let had_room = *size_bytes <= MAX_LOG_BYTES;
        *size_bytes += line.len() + 1;
        if *size_bytes <= MAX_LOG_BYTES {
            lines.push(line.to_owned());
        } else if had_room {
            lines.push("The rest of the log was not kept, because the log is too long.".to_owned());
        }
    }
}

impl Release {
    /// Runs `apply` as a recorded release. `apply` must write through [`Self::client`]. Returns the
    /// release's number, or `None` if the cluster has not kept a record.
    ///
    /// With [`OnFailure::RollBack`], this succeeds once every workload that `apply` has changed,
    /// and every other workload of the scope, is healthy. SIGINT and SIGTERM then start a rollback
    /// instead of ending the process.
    pub async fn record(
        &self,
        scope: Scope<'_>,
        apply: impl Future<Output = Result<()>>,
        report: Report<'_>,
    ) -> Result<Option<u64>> {
        let report = &|line: &str| {
            self.log.push(line);
            report(line);
        };
        let running = Box::pin(async {
            if self.on_failure == OnFailure::RollBack {
                return self.run(scope.manifests, apply, report).await;
            }
            let result = apply.await;
            self.outcome.set(if result.is_ok() { Outcome::Succeeded } else { Outcome::Failed });
            result
        });
        let Some(lock) = self.real_lock() else {
            return running.await.map(|()| None);
        };

        let mut paths = self.paths_of(scope.manifests);
        paths.extend(scope.other_paths.iter().cloned());
        let mut contents = Contents::read(&self.objects, &paths).await?;
        let number = self.begin(lock, &scope, &contents, report).await?;
        let mut is_lost = lock.is_lost.subscribe();
        let result = tokio::select! {
            biased;
            _ = is_lost.wait_for(|it| *it) => None,
            result = running => Some(result),
        };
        let Some(result) = result else {
            return self.follow_cluster(lock, number, report).await;
        };
        if self.outcome.get() == Outcome::Running {
            report(&format!(
                "The cluster goes on with the rollback of release {number}. See `kontiki releases`."
            ));
            return result.map(|()| None);
        }
        let message = result.as_ref().err().map(|it| format!("{it:#}")).unwrap_or_default();
        match self.finish(lock, &mut contents, scope.commit.as_ref(), message, report).await {
            Ok(number) => result.map(|()| number),
            Err(_) if *lock.is_lost.borrow() => self.follow_cluster(lock, number, report).await,
            Err(error) => {
                let problem = format!(
                    "failed to record the end of release {number}, so the cluster will end it. See \
                     `kontiki releases`. The cause"
                );
                let error = error.context(problem);
                Err(match result {
                    Ok(()) => error,
                    Err(first) => anyhow!("{first:#}\n{error:#}"),
                })
            }
        }
    }

    /// Tells the cluster that all objects are written. If the command disappears from now on, the
    /// cluster finishes the release instead of taking it back.
    pub async fn mark_written(&self) -> Result<()> {
        self.enter(Stage::Waiting).await
    }

    pub(super) async fn enter(&self, stage: Stage) -> Result<()> {
        if let Some(lock) = self.real_lock() {
            lock.send(Step::Renew(Progress { stage, ..Progress::default() })).await?;
        }
        Ok(())
    }

    pub(super) fn real_lock(&self) -> Option<&Arc<Shared>> {
        self.lock.as_ref().filter(|it| it.unavailable.is_none())
    }

    async fn begin(
        &self,
        lock: &Shared,
        scope: &Scope<'_>,
        contents: &Contents,
        report: Report<'_>,
    ) -> Result<u64> {
        let supervision = (self.on_failure != OnFailure::Leave).then(|| Supervision {
            timeout_seconds: self.timeout.as_secs(),
            rolls_back: self.on_failure == OnFailure::RollBack,
        });
        let encoded = contents.encode()?;
        let too_large = encoded.is_none().then(|| "its objects are too large".to_owned());
        let beginning = Beginning {
            commit: scope.commit.clone(),
            restores: scope.restores,
            supervision,
            collections: contents.collections(),
            contents: encoded,
        };
        let reply = lock.send(Step::Begin(beginning)).await.context("failed to begin a release")?;
        if let Some(reason) = too_large.or(reply.warning) {
            report(&format!(
                "warning: the cluster cannot take this release back by itself, because {reason}"
            ));
        }
        lock.is_supervised.store(supervision.is_some(), Ordering::Relaxed);
        let paths = contents.entries.iter().map(|it| it.path.clone());
        lock.positions.get_or_init(|| paths.zip(0..).collect());
        reply.number.context("the cluster has not given the release a number")
    }

    /// Records the outcome and the objects after the release, which frees the lock.
    pub(super) async fn finish(
        &self,
        lock: &Shared,
        contents: &mut Contents,
        commit: Option<&Commit>,
        message: String,
        report: Report<'_>,
    ) -> Result<Option<u64>> {
        let outcome = self.outcome.get();
        contents.complete(&self.objects).await?;
        contents.log = self.log.0.take().0;
        let encoded = contents.encode()?;
        let too_large = encoded.is_none().then(|| "its objects are too large".to_owned());
        // The objects of a release that was rolled back no longer have that release's images.
        let images =
            if outcome == Outcome::RolledBack { Vec::new() } else { contents.images(commit) };
        // The command of a release that the cluster has ended may still look for its record.
        let is_unchanged = !lock.is_adopted && is_unchanged(contents, outcome);
        let ending = Ending { outcome, message, images, contents: encoded, is_unchanged };
        let reply = lock.send(Step::Finish(ending)).await?;
        lock.is_free.store(true, Ordering::Relaxed);
        if let Some(reason) = too_large.or(reply.warning) {
            report(&format!("warning: you cannot go back to this release, because {reason}"));
        }
        Ok(reply.number)
    }

    /// Waits for the outcome of a release that the cluster has taken over, so that the exit code of
    /// the command tells that outcome.
    async fn follow_cluster(
        &self,
        lock: &Shared,
        number: u64,
        report: Report<'_>,
    ) -> Result<Option<u64>> {
        report(&format!(
            "The cluster has taken over release {number}, because it lost contact with this \
             command. Waiting for the outcome."
        ));
        let mut attempts = Policy::within(OUTCOME_TIMEOUT, OUTCOME_INTERVAL).start();
        while attempts.next().await {
            let releases = lock.project.releases(&self.objects).await?;
            let Some(release) = releases.iter().find(|it| it.number == number) else { break };
            match release.outcome {
                Outcome::Running => {}
                Outcome::Succeeded => return Ok(Some(number)),
                Outcome::Failed => bail!("release {number} has failed. {}", release.message),
                Outcome::RolledBack => {
                    bail!("release {number} was rolled back. {}", release.message)
                }
            }
        }
        bail!("the outcome of release {number} is unknown. See `kontiki releases`.")
    }
}

/// Whether a release has left everything as it was. Running the same Job again is no change, unless
/// the release has failed.
fn is_unchanged(contents: &Contents, outcome: Outcome) -> bool {
    contents.entries.iter().all(|entry| match (&entry.before, &entry.after) {
        (Some(before), Some(after)) => {
            configuration(before) == configuration(after)
                && (outcome == Outcome::Succeeded
                    || Meta::new(before).uid() == Meta::new(after).uid())
        }
        (before, after) => before.is_none() && after.is_none(),
    })
}
