//! Implements `--rollback-on-failure`: applies a release, waits for its rollout, and rolls it back
//! if it fails. A release is the set of writes that one `apply` or `compose up` makes.
//!
//! ```text
//! apply, and watch the rollouts ─┬─ all are healthy ─▶ success
//!                                └─ error, failure or signal ─▶ explain ─▶ undo ─▶ wait ─▶ error
//! ```
//! The caller applies its objects through [`Release::client`], which records each write. The
//! rollback therefore covers everything that the caller has changed.

mod hold;
mod journal;
mod retry;
mod rollout;
mod stale;
#[cfg(test)]
mod tests;
mod watch;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use kontiki_client::api::Transport;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_io::signal::shutdown_signal;
use serde_json::Value;
use tokio::sync::Notify;

use self::journal::Journal;
pub use self::retry::MAX_OUTAGE;
use self::retry::Retrying;
pub use self::rollout::is_current_pod;
use self::watch::{Failure, Mode, POLL_INTERVAL, Subject, Watcher};
use crate::apply::target;
use crate::undo::{ApplyId, Changed, ReleaseUndoer, RollbackOutcome, RollbackStep};
use crate::workload::is_workload;

/// The default timeout for the rollout of each workload.
pub const TIMEOUT_SECONDS: u64 = 300;
/// After a rollback, the previous release gets at least this long to become healthy, because its
/// pods may have to start again.
const MIN_RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// A callback that shows one line of output to the user. A line may contain arbitrary text from the
/// cluster's objects and logs.
pub type Report<'a> = &'a dyn Fn(&str);

pub struct Release {
    api: Retrying,
    journal: Journal,
    /// A client whose writes are not recorded in the journal.
    objects: ObjectClient,
    /// The timeout for the rollout of each workload.
    timeout: Duration,
    /// The command-line flags that select the cluster. They are repeated in the commands that
    /// messages suggest.
    cluster_flags: Vec<String>,
}

impl Release {
    pub async fn connect(kubeconfig: &KubeconfigArgs, timeout: Duration) -> Result<Self> {
        let api = Arc::new(kubeconfig.api_client().await?);
        let release = Self::new(api, kubeconfig.namespace()?, timeout).await?;
        Ok(Self { cluster_flags: kubeconfig.to_args(), ..release })
    }

    async fn new(api: Arc<dyn Transport>, namespace: String, timeout: Duration) -> Result<Self> {
        let api = Retrying::new(api);
        let objects = ObjectClient::discover(Box::new(api.clone()), namespace).await?;
        let journal = Journal::new(api.clone());
        Ok(Self { api, journal, objects, timeout, cluster_flags: Vec::new() })
    }

    /// A client whose writes are part of the release.
    pub async fn client(&self) -> Result<ObjectClient> {
        ObjectClient::discover(Box::new(self.journal.clone()), self.objects.namespace.clone()).await
    }

    /// Runs `apply`, which must write through [`Self::client`]. Succeeds once every workload that
    /// `apply` has changed, and every other workload in `manifests`, is healthy. From this call on,
    /// SIGINT and SIGTERM start a rollback instead of ending the process.
    pub async fn run(
        &self,
        (manifests, namespace): (&[Value], &str),
        apply: impl Future<Output = Result<()>>,
        report: Report<'_>,
    ) -> Result<()> {
        let first = shutdown_signal()?;
        let interrupted = Notify::new();
        let signals = async {
            first.await;
            let second = shutdown_signal()?;
            report(
                "Interrupted. If you interrupt again, the command exits without finishing the \
                rollback.",
            );
            interrupted.notify_one();
            second.await;
            anyhow::Ok(())
        };
        let targets = target::resolve(&self.objects, manifests, namespace);
        let named = targets
            .into_iter()
            .filter(|it| is_workload(&it.manifest))
            .filter_map(|it| Some(Subject::new(it.endpoint.ok()?.object, &it.manifest)));
        tokio::select! {
            Ok(()) = signals => {
                let id = self.journal.id();
                bail!("interrupted again, before the rollback was complete{}", self.hint(&id))
            }
            result = Box::pin(self.deploy(named.collect(), apply, &interrupted, report)) => result,
        }
    }

    /// Finishes a rollback that an earlier command left incomplete.
    pub async fn finish_rollback(&self, id: &ApplyId, report: Report<'_>) -> Result<()> {
        let (changes, missing) = Changed::from_history(&self.objects, id).await?;
        self.restore(&changes, id, report).await?;
        if !missing.is_empty() {
            bail!(
                "the rollback is incomplete: the changes at the revisions {missing} are not in \
                 the history, or you may not read them. All other changes were rolled back."
            );
        }
        report("The release was rolled back");
        Ok(())
    }

    async fn deploy(
        &self,
        mut named: Vec<Subject>,
        apply: impl Future<Output = Result<()>>,
        interrupted: &Notify,
        report: Report<'_>,
    ) -> Result<()> {
        let mut watcher = Watcher::new(self, Mode::Release, self.timeout);
        let rolled_out = self.roll_out(&mut watcher, apply, interrupted, report).await;
        let changed = self.journal.workloads();
        named.retain(|it| changed.iter().all(|other| other.path != it.path));
        let Err(failure) = rolled_out else {
            watcher.notes().iter().for_each(|it| report(it));
            for subject in changed.iter().filter(|it| it.is_held) {
                if let Err(error) = hold::lift(&self.objects, &subject.path).await {
                    report(&format!(
                        "Failed to remove the temporary minReadySeconds of {}: {error:#}",
                        subject.title
                    ));
                }
            }
            let checked = tokio::select! {
                checked = self.check_unchanged(named, report) => checked,
                () = interrupted.notified() => Err(anyhow!("interrupted after the rollout had succeeded")),
            };
            if checked.is_err()
                && let Some(command) = self.undo_command(&[], &self.journal.id())
            {
                report(&format!("To take this back: {command}"));
            }
            return checked;
        };
        // Remove a final full stop from the reason, because the messages below add their own.
        let reason = failure.to_string().trim_end_matches('.').to_owned();
        if !matches!(failure, Failure::Interrupted) {
            // The rollback deletes the failed pods and their logs, so read the logs first.
            let culprit = failure.path();
            tokio::select! {
                lines = watcher.explain(changed, culprit) => lines.iter().for_each(|it| report(it)),
                () = interrupted.notified() => {}
            }
        }
        let settled = self.journal.settle().await;
        let changes = self.journal.changes();
        let id = self.journal.id();
        settled.with_context(|| format!("{reason}. The rollback failed{}", self.hint(&id)))?;
        if changes.is_empty() {
            bail!("{reason}. There is no rollback, because nothing was changed.");
        }
        report(&format!("Rolling back: {reason}"));
        self.restore(&changes, &id, report).await.context(reason.clone())?;
        // The release may have failed before it created some of its workloads.
        let mut unchanged = Vec::new();
        for subject in named {
            if !matches!(self.objects.get(&subject.path).await, Ok(None)) {
                unchanged.push(subject);
            }
        }
        if unchanged.is_empty() && changes.iter().all(|it| it.original().is_none()) {
            bail!(
                "{reason}. This was the first release, so there is nothing to go back to. The \
                 release was removed, and its data was kept."
            );
        }
        if let Err(failure) = self.wait(unchanged, Mode::Unchanged, report).await {
            bail!("{reason}. The release was rolled back, but {failure}.");
        }
        bail!("{reason}. The release was rolled back, and the previous release is healthy.")
    }

    /// Runs `apply` and waits for the rollouts. They are watched while `apply` runs, because
    /// `apply` may itself be waiting for a workload that has failed.
    async fn roll_out(
        &self,
        watcher: &mut Watcher<'_>,
        apply: impl Future<Output = Result<()>>,
        interrupted: &Notify,
        report: Report<'_>,
    ) -> Result<(), Failure> {
        let is_applied = Cell::new(false);
        let applying = async {
            apply.await?;
            is_applied.set(true);
            let titles = Vec::from_iter(self.journal.workloads().into_iter().map(|it| it.title));
            if !titles.is_empty() {
                report(&format!("Waiting for the rollout of {}", titles.join(", ")));
            }
            anyhow::Ok(())
        };
        let watching = async {
            loop {
                let is_last_write_known = is_applied.get();
                watcher.set_subjects(self.journal.workloads());
                if watcher.poll().await? && is_last_write_known {
                    return Ok::<(), Failure>(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let verdict = async {
            let verdict = tokio::select! {
                verdict = watching => verdict,
                () = interrupted.notified() => Err(Failure::Interrupted),
            };
            // Wait for a write in flight, because it could otherwise arrive after the rollback.
            self.journal.wait_for_write().await;
            verdict
        };
        let error = tokio::select! {
            biased;
            verdict = verdict => return verdict,
            Err(error) = applying => error,
        };
        // If a workload has failed, report that failure instead of the error of `apply`. `apply`
        // may have been waiting for that workload, and its error would then point the user to logs
        // that the rollback deletes.
        watcher.set_subjects(self.journal.workloads());
        match watcher.poll().await {
            Err(failure @ Failure::Workload { .. }) => Err(failure),
            _ => Err(Failure::Error(error)),
        }
    }

    /// Checks the workloads that the release did not change. If one is unhealthy, the command
    /// fails, but there is no rollback, because the release is not at fault.
    async fn check_unchanged(&self, unchanged: Vec<Subject>, report: Report<'_>) -> Result<()> {
        if let Err(failure) = self.wait(unchanged, Mode::Unchanged, report).await {
            bail!(
                "{failure}. This release has not changed that workload, so nothing was rolled back."
            );
        }
        report("The release is healthy");
        Ok(())
    }

    async fn wait(
        &self,
        subjects: Vec<Subject>,
        mode: Mode,
        report: Report<'_>,
    ) -> Result<(), Failure> {
        let timeout = match mode {
            Mode::Recovery => self.timeout.max(MIN_RECOVERY_TIMEOUT),
            Mode::Release | Mode::Unchanged => self.timeout,
        };
        let mut watcher = Watcher::new(self, mode, timeout);
        watcher.set_subjects(subjects.clone());
        loop {
            match watcher.poll().await {
                Ok(true) => {
                    watcher.notes().iter().for_each(|it| report(it));
                    return Ok(());
                }
                Ok(false) => tokio::time::sleep(POLL_INTERVAL).await,
                Err(failure) => {
                    let lines = watcher.explain(subjects, failure.path()).await;
                    lines.iter().for_each(|it| report(it));
                    return Err(failure);
                }
            }
        }
    }

    /// Takes the changes back, and waits until the restored workloads are healthy.
    async fn restore(&self, changes: &[Changed], id: &ApplyId, report: Report<'_>) -> Result<()> {
        // Run API discovery again, because the release may have added CustomResourceDefinitions.
        let namespace = self.objects.namespace.clone();
        let objects = ObjectClient::discover(Box::new(self.api.clone()), namespace)
            .await
            .with_context(|| format!("failed to roll back{}", self.hint(id)))?;
        let mut left = Vec::new();
        let mut may_continue = false;
        let mut on_step = |change: &Changed, step: RollbackStep| {
            may_continue |= matches!(step.outcome, RollbackOutcome::Failed(_));
            let (line, is_left) = describe(change, &step.outcome);
            report(&format!("  {} {line}", step.object));
            left.extend(is_left.then_some(step.object));
        };
        let mut undoer = ReleaseUndoer::new(&objects, changes, self.timeout);
        undoer.restore_configuration(&mut on_step).await;
        // Look for stale pods, which started with a ConfigMap or Secret of the failed release. Do
        // so before the workloads are restored, so that the new pods of the restored workloads are
        // not mistaken for stale pods.
        let with_stale_pods = stale::find(&objects, changes).await;
        undoer.restore_workloads(&mut on_step).await;
        report("Data is never rolled back: volumes keep what the failed release wrote");

        let mut subjects = with_stale_pods.unwrap_or_else(|error| {
            report(&format!("Failed to look for pods with the new configuration: {error:#}"));
            left.push("the configuration of running pods".to_owned());
            may_continue = true;
            Vec::new()
        });
        for change in changes.iter().filter(|it| it.is_restorable() && !left.contains(&it.title)) {
            if let Some(original) = change.original().filter(|it| is_workload(it))
                && subjects.iter().all(|it| it.path != change.path)
            {
                subjects.push(Subject::new(change.path.clone(), original));
            }
        }
        if !subjects.is_empty() {
            report("Waiting for the previous release");
        }
        let recovered = self.wait(subjects, Mode::Recovery, report).await;
        if !left.is_empty() {
            let hint = if may_continue { self.hint(id) } else { String::new() };
            bail!("the rollback is incomplete, and did not restore {}{hint}", left.join(", "));
        }
        recovered
            .map_err(|it| anyhow!("the release was rolled back, but in the previous release, {it}"))
    }

    /// Returns a sentence to append to an error message. It tells the user which command finishes
    /// the rollback, and is empty if the release wrote nothing.
    fn hint(&self, id: &ApplyId) -> String {
        let command = self.undo_command(&["--failed"], id);
        command.map(|it| format!(". To finish the rollback, run: {it}")).unwrap_or_default()
    }

    /// The `kontiki undo` command for the writes of `id`; `None` if nothing was written.
    fn undo_command(&self, flags: &[&str], id: &ApplyId) -> Option<String> {
        if id.is_empty() {
            return None;
        }
        let id_text = id.to_string();
        let mut words = [&["kontiki", "undo"], flags, &["--apply", &id_text]].concat();
        words.extend(self.cluster_flags.iter().map(String::as_str));
        shlex::try_join(words).ok()
    }
}

/// Describes what the rollback did with an object. Also returns whether the object is still in the
/// state of the failed release.
fn describe(change: &Changed, outcome: &RollbackOutcome) -> (String, bool) {
    let is_job = change.kind() == "Job";
    if let (RollbackOutcome::Reverted(_), Some(image)) = (outcome, change.lost_image()) {
        let line = format!(
            "restored, but its image {image} has been replaced, so new pods run the failed build. \
             Build the previous version again."
        );
        return (line, true);
    }
    match outcome {
        RollbackOutcome::Reverted(_) => ("restored".to_owned(), false),
        RollbackOutcome::Deleted(_) if is_job && change.original().is_some() => (
            "deleted, but its effects stay, and the Job of the previous release is not run again"
                .into(),
            false,
        ),
        RollbackOutcome::Deleted(_) if is_job => {
            ("deleted, but its effects stay".to_owned(), false)
        }
        RollbackOutcome::Deleted(_) => ("deleted".to_owned(), false),
        RollbackOutcome::AlreadyUndone => ("unchanged".to_owned(), false),
        RollbackOutcome::Kept(reason) => (
            format!("kept: {reason}"),
            change.is_restorable() || change.last().is_some_and(is_workload),
        ),
        RollbackOutcome::Conflict(reason) => (format!("left alone: {reason}"), true),
        RollbackOutcome::Failed(reason) => (format!("failed: {reason}"), true),
    }
}
