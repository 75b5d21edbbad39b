//! `kontiki undo KIND/NAME`: restores an earlier version of an object. It can also restore a
//! deleted object, together with the objects that were deleted with it. With `--apply`, it undoes
//! all changes of one `kontiki apply`. With `--project`, it goes back to an earlier release.

use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_actions::release::{self, Project, Release};
use kontiki_actions::undo::marks::project_of;
use kontiki_actions::undo::{
    ApplyId, Content, RestoreOutcome, Rollback, RollbackOptions, RollbackOutcome, RollbackStep,
    undo,
};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::safeguards::ConfirmArgs;
use kontiki_compose::releases::{self, LockArgs, UndoArgs};
use kontiki_io::output;

use super::history::ObjectArgs;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("whole").args(["apply", "project"]))]
pub struct Args {
    /// The object, as deployment/web or deployment web
    #[arg(value_name = "KIND/NAME", required_unless_present_any = ["apply", "project"], num_args = 1..=2)]
    object: Vec<String>,
    /// The namespace of the object [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Undo all changes of one `kontiki apply`, which has printed this ID
    #[arg(long, value_name = "ID", conflicts_with_all = ["object", "namespace", "to"])]
    apply: Option<ApplyId>,
    /// Bring this whole project back to an earlier release, from `kontiki releases`
    #[arg(long, value_name = "NAME", conflicts_with_all = ["object", "delete_data", "failed"])]
    project: Option<String>,
    /// With --apply: also overwrite later changes, and go on if some objects cannot be undone. With
    /// --project: also restore objects of another user that the role `edit` may not write
    #[arg(long, requires = "whole", conflicts_with = "object")]
    force: bool,
    /// With --apply: also delete objects that hold data. These are claims, volumes and their
    /// owners, and namespaces and CRDs that are not empty
    #[arg(long, requires = "apply", conflicts_with = "object")]
    delete_data: bool,
    /// With --apply: finish the rollback of a failed release, and wait until the previous release
    /// is ready
    #[arg(long, requires = "apply", conflicts_with_all = ["object", "force", "delete_data", "dry_run"])]
    failed: bool,
    /// The revision to restore, from `kontiki history`, or with --project the number of a release
    /// [default: take back the last change by a user]
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Validate the change on the server without persisting it
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

pub async fn run(args: Args) -> Result<()> {
    if let Some(name) = &args.project {
        let namespace = args.namespace.clone().map_or_else(|| args.kubeconfig.namespace(), Ok)?;
        let options = UndoArgs {
            to: args.to,
            dry_run: args.dry_run,
            force: args.force,
            timeout: release::TIMEOUT_SECONDS,
            lock: LockArgs::default(),
        };
        let project = Project::new(&namespace, name);
        return Box::pin(releases::undo(&args.kubeconfig, project, "undo", &options)).await;
    }
    if let Some(id) = &args.apply {
        if args.failed {
            let timeout = Duration::from_secs(release::TIMEOUT_SECONDS);
            let release = Release::connect(&args.kubeconfig, timeout).await?;
            return Box::pin(release.finish_rollback(id, &|line| eprintln!("{line}"))).await;
        }
        return undo_apply(&args, id).await;
    }
    let target =
        ObjectArgs { object: args.object, namespace: args.namespace, kubeconfig: args.kubeconfig };
    let (objects, object_ref, history) = target.read().await?;
    let undone = undo(&objects, &object_ref, &history, args.to, args.dry_run).await?;
    let outcome = undone.outcome;
    let source_revision = undone.from;
    let title = format!("{}/{}", object_ref.resource.plural, object_ref.name);
    match undone.revision {
        Some(revision) => println!(
            "{title} was {outcome} from revision {source_revision}, and is now at revision {revision}"
        ),
        None => println!("{title} would be {outcome} from revision {source_revision} (dry run)"),
    }
    for note in &undone.notes {
        output::warn(&format!("{title}: {note}"));
    }
    if let Some(project) = project_of(&history.current_and_older().0.object) {
        eprintln!(
            "note: the other objects of the Compose project {project} stay as they are. To take \
             back a whole release, use `kontiki compose undo`."
        );
    }
    let contents = &undone.contents.objects;
    if !contents.is_empty() {
        println!();
        let rows: Vec<_> = contents.iter().map(|it| row(it, args.dry_run)).collect();
        output::table(&["NAMESPACE", "OBJECT", "RESULT"], &rows);
    }
    match undone.contents.failure() {
        Some(failure) if args.dry_run => bail!(failure),
        Some(failure) => bail!(
            "{failure}. To try them again, run `kontiki undo {title} --to {}`.",
            undone.contents_revision
        ),
        None => Ok(()),
    }
}

/// Undoes a whole apply. It first prints the result of a dry run, and only writes if nothing blocks
/// the undo or `--force` is given.
async fn undo_apply(args: &Args, id: &ApplyId) -> Result<()> {
    let objects = ObjectClient::connect(&args.kubeconfig).await?;
    let rollback = Rollback::find(&objects, id).await?;
    let options = RollbackOptions { force: args.force, delete_data: args.delete_data };
    let mut plan = Vec::new();
    rollback.run(&objects, options, true, |step| plan.push(step)).await;
    output::table(&["NAMESPACE", "OBJECT", "PLAN"], &Vec::from_iter(plan.iter().map(plan_row)));
    if plan.iter().any(|it| matches!(it.outcome, RollbackOutcome::Kept(_))) {
        eprintln!("note: objects with data are kept. Pass --delete-data to delete them too.");
    }
    let missing = &rollback.missing;
    if !missing.is_empty() {
        output::warn(&format!(
            "these revisions are not in the history, or you may not see them: {missing}"
        ));
    }
    let is_blocked = |step: &RollbackStep| {
        matches!(step.outcome, RollbackOutcome::Conflict(_) | RollbackOutcome::Failed(_))
    };
    if !args.force && (plan.iter().any(is_blocked) || !missing.is_empty()) {
        bail!(
            "nothing was undone, for the reasons above. Pass --force to overwrite later changes \
             and to undo as much as possible."
        );
    }
    if args.dry_run {
        return Ok(());
    }
    let data = Vec::from_iter(plan.iter().filter_map(deleted_data));
    args.confirm.confirm_deletion(&args.kubeconfig, &data)?;
    println!();
    let mut n_failed = 0;
    let report = |step: RollbackStep| {
        let object = output::single_line(&step.object);
        match step.outcome {
            RollbackOutcome::Reverted(_) => println!("{object} reverted"),
            RollbackOutcome::Deleted(_) => println!("{object} deleted"),
            RollbackOutcome::AlreadyUndone => println!("{object} unchanged"),
            RollbackOutcome::Kept(_) => println!("{object} kept"),
            RollbackOutcome::Conflict(reason) | RollbackOutcome::Failed(reason) => {
                n_failed += 1;
                output::print_error(&anyhow::anyhow!(reason).context(object));
            }
        }
    };
    rollback.run(&objects, options, false, report).await;
    if n_failed > 0 {
        bail!(
            "failed to undo {n_failed} of {} objects. Run the same command again to continue.",
            plan.len()
        );
    }
    Ok(())
}

/// Describes the object that a step deletes, if that object holds data.
fn deleted_data(step: &RollbackStep) -> Option<String> {
    let RollbackOutcome::Deleted(Some(reason)) = &step.outcome else {
        return None;
    };
    Some(match step.namespace.as_str() {
        "" => format!("{}: {reason}", step.object),
        namespace => format!("{} in {namespace}: {reason}", step.object),
    })
}

fn plan_row(step: &RollbackStep) -> Vec<String> {
    let plan = match &step.outcome {
        RollbackOutcome::Reverted(fields) => format!("revert {fields}"),
        RollbackOutcome::Deleted(None) => "delete".to_owned(),
        RollbackOutcome::Deleted(Some(data)) => format!("delete, although {data}"),
        RollbackOutcome::AlreadyUndone => "already undone".to_owned(),
        RollbackOutcome::Kept(reason) => format!("keep: {reason}"),
        RollbackOutcome::Conflict(reason) => format!("conflict: {reason}"),
        RollbackOutcome::Failed(reason) => format!("cannot be undone: {reason}"),
    };
    let namespace = if step.namespace.is_empty() { "-" } else { &step.namespace };
    vec![namespace.to_owned(), step.object.clone(), output::single_line(&plan)]
}

fn row(content: &Content, is_dry_run: bool) -> Vec<String> {
    let outcome = match content.outcome {
        RestoreOutcome::Restored if is_dry_run => "would be restored",
        RestoreOutcome::Restored => "restored",
        RestoreOutcome::Skipped => "skipped",
        RestoreOutcome::Failed => "failed",
    };
    let result = match content.notes.join("; ") {
        notes if notes.is_empty() => outcome.to_owned(),
        notes => format!("{outcome}: {}", output::single_line(&notes)),
    };
    vec![content.namespace.clone(), content.object.clone(), result]
}
