//! Makes releases. A release is the set of writes that one `apply`, `compose up` or `undo` makes.
//! The command takes the project's [`Lock`], and the cluster records the release (`recording`).
//!
//! With `--rollback-on-failure`, a release waits for its rollout, and is rolled back if that fails:
//!
//! ```text
//! apply, and watch the rollouts ─┬─ all are healthy ─▶ success
//!                                └─ error, failure or signal ─▶ explain ─▶ undo ─▶ wait ─▶ error
//! ```
//! The caller applies its objects through [`Release::client`], which notes each write in a journal.
//! The rollback therefore covers everything that the caller has changed. If the command disappears,
//! the cluster runs the rest (`takeover`).

mod back;
mod contents;
mod handover;
mod hold;
mod jobs;
mod journal;
mod lock;
mod recording;
pub mod records;
mod restore;
mod retry;
mod rollout;
mod stale;
mod takeover;
#[cfg(test)]
mod tests;
mod watch;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_io::signal::shutdown_signal;
use kontiki_releases::{Outcome, Stage};
use serde_json::Value;
use tokio::sync::Notify;

pub use self::back::WayBack;
pub use self::contents::{Contents, Entry, configuration};
pub use self::handover::late_deletion_rank;
pub use self::jobs::{is_running_job, job_output, wait_for_job};
use self::journal::Journal;
pub use self::lock::{Interrupted, LOCK_TIMEOUT_SECONDS, Lock, LockOptions};
use self::recording::Log;
pub use self::recording::Scope;
pub use self::records::Project;
pub use self::retry::MAX_OUTAGE;
use self::retry::Retrying;
pub use self::rollout::is_current_pod;
pub use self::takeover::{Abandoned, end_abandoned};
use self::watch::{Failure, Mode, POLL_INTERVAL, Subject, Watcher};
use crate::apply::target;
use crate::undo::{ApplyId, Changed};
use crate::workload::is_workload;

/// The default timeout for the rollout of each workload.
pub const TIMEOUT_SECONDS: u64 = 300;
/// After a rollback, the previous release gets at least this long to become healthy, because its
/// pods may have to start again.
const MIN_RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

/// A callback that shows one line of output to the user. A line may contain arbitrary text from the
/// cluster's objects and logs.
pub type Report<'a> = &'a dyn Fn(&str);

/// What becomes of the changes of a release that does not succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    /// The changes stay, even if the command disappears halfway. Docker Compose behaves like this.
    Leave,
    /// The changes stay if the release fails. If the command disappears before it has written all
    /// objects, the cluster rolls them back.
    Keep,
    RollBack,
}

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
    on_failure: OnFailure,
    lock: Option<Arc<lock::Shared>>,
    /// Stays `Running` if the command gives up during a rollback, which the cluster then finishes.
    outcome: Cell<Outcome>,
    log: Log,
}

impl Release {
    /// Prepares a release of the project whose lock the caller holds.
    pub async fn start(
        lock: &Lock,
        on_failure: OnFailure,
        timeout: Duration,
        cluster_flags: Vec<String>,
    ) -> Result<Self> {
        let release = Self::new(lock.guarded(), lock.project().namespace.clone(), timeout).await?;
        Ok(Self { cluster_flags, on_failure, lock: Some(lock.shared.clone()), ..release })
    }

    /// Prepares [`Self::finish_rollback`], which takes no lock and is not recorded.
    pub async fn connect(kubeconfig: &KubeconfigArgs, timeout: Duration) -> Result<Self> {
        let api = Retrying::new(Arc::new(kubeconfig.api_client().await?));
        let release = Self::new(api, kubeconfig.namespace()?, timeout).await?;
        Ok(Self { cluster_flags: kubeconfig.to_args(), ..release })
    }

    async fn new(api: Retrying, namespace: String, timeout: Duration) -> Result<Self> {
        Ok(Self {
            objects: ObjectClient::discover(Box::new(api.clone()), namespace).await?,
            journal: Journal::new(api.clone()),
            api,
            timeout,
            cluster_flags: Vec::new(),
            on_failure: OnFailure::RollBack,
            lock: None,
            outcome: Cell::new(Outcome::Running),
            log: Log::default(),
        })
    }

    /// A client whose writes are part of the release.
    pub async fn client(&self) -> Result<ObjectClient> {
        let namespace = self.objects.namespace.clone();
        if self.on_failure == OnFailure::RollBack {
            ObjectClient::discover(Box::new(self.journal.clone()), namespace).await
        } else {
            ObjectClient::discover(Box::new(self.api.clone()), namespace).await
        }
    }

    fn paths_of(&self, manifests: &[Value]) -> Vec<String> {
        let targets = target::resolve(&self.objects, manifests, &self.objects.namespace);
        targets.into_iter().filter_map(|it| Some(it.endpoint.ok()?.object)).collect()
    }

    /// Runs `apply`, waits for the rollouts, and rolls back after a failure or a signal.
    async fn run(
        &self,
        manifests: &[Value],
        apply: impl Future<Output = Result<()>>,
        report: Report<'_>,
    ) -> Result<()> {
        let first = shutdown_signal()?;
        if let Some(lock) = &self.lock {
            lock.defers_signals.store(true, Ordering::Relaxed);
        }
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
        let targets = target::resolve(&self.objects, manifests, &self.objects.namespace);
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
        self.stop_jobs(&changes, None, report).await;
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
            self.lift_holds(&changed, report).await;
            self.outcome.set(Outcome::Failed);
            let checked = tokio::select! {
                checked = self.check_unchanged(named, report) => checked,
                () = interrupted.notified() => Err(anyhow!("interrupted after the rollout had succeeded")),
            };
            if checked.is_err()
                && let Some(command) = self.undo_command(&[], &self.journal.id())
            {
                report(&format!("To take this back: {command}"));
            }
            return checked.inspect(|()| self.outcome.set(Outcome::Succeeded));
        };
        // Remove a final full stop from the reason, because the messages below add their own.
        let reason = failure.to_string().trim_end_matches('.').to_owned();
        // If the cluster cannot be told, the writes of the rollback fail too, and say why.
        let _ = self.enter(Stage::RollingBack).await;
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
            self.outcome.set(Outcome::Failed);
            bail!("{reason}. There is no rollback, because nothing was changed.");
        }
        report(&format!("Rolling back: {reason}"));
        self.stop_jobs(&changes, failure.path(), report).await;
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
            self.mark_written().await?;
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

    async fn lift_holds(&self, subjects: &[Subject], report: Report<'_>) {
        for subject in subjects.iter().filter(|it| it.is_held) {
            if let Err(error) = hold::lift(&self.objects, &subject.path).await {
                report(&format!(
                    "Failed to remove the temporary minReadySeconds of {}: {error:#}",
                    subject.title
                ));
            }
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

    /// Returns a sentence to append to an error message. It tells the user which command finishes
    /// the rollback, and is empty if the release wrote nothing, or if the cluster does that job.
    fn hint(&self, id: &ApplyId) -> String {
        if self.real_lock().is_some() {
            return String::new();
        }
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
