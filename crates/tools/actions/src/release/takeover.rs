//! Ends a release whose command has disappeared. The leader runs this code with a transport that
//! has the rights of the release's author.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use kontiki_apimachinery::meta::Meta;
use kontiki_client::api::Transport;
use kontiki_releases::{Commit, Outcome, Progress, Stage, Supervision};

use super::contents::Contents;
use super::lock::Lock;
use super::records::Project;
use super::watch::{Mode, Subject};
use super::{MAX_OUTAGE, OnFailure, Release, Report};
use crate::undo::Changed;
use crate::undo::marks::keep_maintenance;
use crate::workload::is_workload;

/// The cluster waits no longer than this for a workload, whatever the command has asked for.
const MAX_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// A release that the leader has taken over.
pub struct Abandoned {
    pub project: Project,
    /// The token of the lock.
    pub token: String,
    pub commit: Option<Commit>,
    pub supervision: Supervision,
    pub progress: Progress,
    /// The encoded objects before the release.
    pub contents: String,
}

/// Finishes the release if it has written all its objects and they become healthy. Otherwise rolls
/// it back. Fails only if the outcome could not be recorded.
pub async fn end_abandoned(api: Arc<dyn Transport>, abandoned: Abandoned) -> Result<()> {
    let Abandoned { project, token, commit, supervision, progress, contents } = abandoned;
    let mut contents = Contents::decode(&contents)?;
    let lock = Lock::adopt(api, project, token, MAX_OUTAGE);
    let timeout = Duration::from_secs(supervision.timeout_seconds).min(MAX_TIMEOUT);
    let on_failure = if supervision.rolls_back { OnFailure::RollBack } else { OnFailure::Keep };
    let release = Release::start(&lock, on_failure, timeout, Vec::new()).await?;
    let report = &|line: &str| release.log.push(line);

    let result = release.resume(&contents, &progress, report).await;
    if release.outcome.get() == Outcome::Running {
        release.outcome.set(Outcome::Failed);
    }
    let message = match result {
        Ok(()) => "The command disappeared, and the cluster finished the release.".to_owned(),
        Err(error) => format!("The command disappeared, and the cluster took over: {error:#}"),
    };
    release.finish(&lock.shared, &mut contents, commit.as_ref(), message, report).await.map(drop)
}

impl Release {
    async fn resume(
        &self,
        contents: &Contents,
        progress: &Progress,
        report: Report<'_>,
    ) -> Result<()> {
        let mut changes = Vec::new();
        for entry in progress.written.iter().filter_map(|it| contents.entries.get(*it as usize)) {
            let stored = self.objects.get(&entry.path).await?;
            let now = stored.filter(|it| !Meta::new(it).is_deleting());
            let mut before = entry.before.clone();
            if let (Some(before), Some(now)) = (&mut before, &now) {
                keep_maintenance(before, Some(now));
            }
            changes.extend(Changed::between(&entry.path, before, now));
        }
        let subjects = Vec::from_iter(changes.iter().filter_map(|change| {
            let workload = change.last().filter(|it| is_workload(it))?;
            Some(Subject::new(change.path.clone(), workload))
        }));

        let mut culprit = None;
        let reason = match progress.stage {
            Stage::Writing => "the release had not written all its objects".to_owned(),
            Stage::RollingBack => "the rollback had begun".to_owned(),
            Stage::Waiting => match self.wait(subjects.clone(), Mode::Release, report).await {
                Ok(()) => {
                    self.lift_holds(&subjects, report).await;
                    self.outcome.set(Outcome::Succeeded);
                    return Ok(());
                }
                Err(failure) if self.on_failure != OnFailure::RollBack => {
                    return Err(anyhow!("{failure}"));
                }
                Err(failure) => {
                    culprit = failure.path().map(str::to_owned);
                    failure.to_string()
                }
            },
        };
        report(&format!("Rolling back: {reason}"));
        self.enter(Stage::RollingBack).await?;
        self.stop_jobs(&changes, culprit.as_deref(), report).await;
        let restored = self.restore(&changes, &self.journal.id(), report).await;
        Err(match restored {
            Ok(()) => anyhow!("{reason}. The release was rolled back."),
            Err(error) => error.context(reason),
        })
    }
}
