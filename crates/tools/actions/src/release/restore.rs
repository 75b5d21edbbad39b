//! Takes the changes of a release back, in an order that keeps the application serving.

use anyhow::{Context as _, Result, anyhow, bail};
use kontiki_client::objects::ObjectClient;
use kontiki_releases::Outcome;

use super::handover::{late_deletion_rank, starts_first};
use super::watch::{Failure, Mode, Subject};
use super::{Release, Report, stale};
use crate::undo::{ApplyId, Changed, ReleaseUndoer, RollbackOutcome, RollbackStep};
use crate::workload::is_workload;

/// The result of [`Release::write_back`].
pub(super) struct Restored {
    /// What could not be restored.
    pub left: Vec<String>,
    /// Whether another attempt may restore more.
    pub may_continue: bool,
    /// Whether the restored workloads have become healthy.
    pub health: Result<(), Failure>,
}

impl Restored {
    fn add(&mut self, change: &Changed, step: RollbackStep, report: Report<'_>) {
        self.may_continue |= matches!(step.outcome, RollbackOutcome::Failed(_));
        let (line, is_left) = describe(change, &step.outcome);
        report(&format!("  {} {line}", step.object));
        self.left.extend(is_left.then_some(step.object));
    }
}

impl Release {
    /// Rolls a failed release back, and waits until the restored workloads are healthy.
    pub(super) async fn restore(
        &self,
        changes: &[Changed],
        id: &ApplyId,
        report: Report<'_>,
    ) -> Result<()> {
        // Run API discovery again, because the release may have added CustomResourceDefinitions.
        let namespace = self.objects.namespace.clone();
        let objects = ObjectClient::discover(Box::new(self.api.clone()), namespace)
            .await
            .with_context(|| format!("failed to roll back{}", self.hint(id)))?;
        let Restored { left, may_continue, health } =
            self.write_back(&objects, changes, report).await;
        if left.is_empty() {
            self.outcome.set(Outcome::RolledBack);
            return health.map_err(|it| {
                anyhow!("the release was rolled back, but in the previous release, {it}")
            });
        }
        if !may_continue {
            self.outcome.set(Outcome::Failed);
        }
        let hint = if may_continue { self.hint(id) } else { String::new() };
        bail!("the rollback is incomplete, and did not restore {}{hint}", left.join(", "))
    }

    /// Gives each object of `changes` its original state through `objects`, and waits for the
    /// restored workloads.
    pub(super) async fn write_back(
        &self,
        objects: &ObjectClient,
        changes: &[Changed],
        report: Report<'_>,
    ) -> Restored {
        let mut restored = Restored { left: Vec::new(), may_continue: false, health: Ok(()) };
        let (changes, late) = split_off_late_deletions(changes);
        let mut undoer = ReleaseUndoer::new(objects, &changes, self.timeout);
        undoer.restore_configuration(|change, step| restored.add(change, step, report)).await;
        // Look for stale pods, which started with a ConfigMap or Secret of the failed release. Do
        // so before the workloads are restored, so that the new pods of the restored workloads are
        // not mistaken for stale pods.
        let with_stale_pods = stale::find(objects, &changes).await;
        undoer.restore_workloads(|change, step| restored.add(change, step, report)).await;
        report("Data is never rolled back: volumes keep what was written to them");

        let mut subjects = with_stale_pods.unwrap_or_else(|error| {
            report(&format!("Failed to look for pods with the new configuration: {error:#}"));
            restored.left.push("the configuration of running pods".to_owned());
            restored.may_continue = true;
            Vec::new()
        });
        let is_restored = |it: &&Changed| it.is_restorable() && !restored.left.contains(&it.title);
        for change in changes.iter().filter(is_restored) {
            if let Some(original) = change.original().filter(|it| is_workload(it))
                && subjects.iter().all(|it| it.path != change.path)
            {
                subjects.push(Subject::new(change.path.clone(), original));
            }
        }
        if !subjects.is_empty() {
            report("Waiting for the previous release");
        }
        restored.health = self.wait(subjects, Mode::Recovery, report).await;

        for change in &late {
            if restored.health.is_err() {
                restored.left.push(change.title.clone());
                continue;
            }
            let mut undoer =
                ReleaseUndoer::new(objects, std::slice::from_ref(change), self.timeout);
            undoer.restore_workloads(|change, step| restored.add(change, step, report)).await;
        }
        restored
    }
}

/// If a deleted workload comes back under its old name, its successor keeps serving until then.
/// Returns the other changes, and those of that successor in the order in which they are undone.
fn split_off_late_deletions(changes: &[Changed]) -> (Vec<Changed>, Vec<Changed>) {
    let comes_back = |it: &Changed| it.last().is_none() && it.original().is_some_and(starts_first);
    if !changes.iter().any(comes_back) {
        return (changes.to_vec(), Vec::new());
    }
    let created = changes.iter().filter(|it| it.original().is_none()).filter_map(Changed::last);
    let created = Vec::from_iter(created);
    let rank = |change: &Changed| match change.original() {
        None => late_deletion_rank(change.last()?, &created),
        Some(_) => None,
    };
    let (early, mut late): (Vec<_>, Vec<_>) =
        changes.iter().cloned().partition(|it| rank(it).is_none());
    late.sort_by_key(rank);
    (early, late)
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
