//! `kontiki undo KIND/NAME`: restores an earlier version of an object, even of a deleted one, and
//! what was deleted with it.

use anyhow::{Result, bail};
use kontiki_actions::undo::{Content, RestoreOutcome, undo};
use kontiki_io::output;

use super::history::ObjectArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: ObjectArgs,
    /// The revision to restore, from `kontiki history` [default: take back the last change by a
    /// user]
    #[arg(long, value_name = "REVISION")]
    to: Option<u64>,
    /// Validate the change on the server without persisting it
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: Args) -> Result<()> {
    let (objects, object_ref, history) = args.target.read().await?;
    let undone = undo(&objects, &object_ref, &history, args.to, args.dry_run).await?;
    let (outcome, source_revision) = (undone.outcome, undone.from);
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
    let contents = &undone.contents.objects;
    if !contents.is_empty() {
        println!();
        let rows: Vec<_> = contents.iter().map(|it| row(it, args.dry_run)).collect();
        output::table(&["NAMESPACE", "OBJECT", "RESULT"], &rows);
    }
    match undone.contents.failure() {
        Some(failure) if args.dry_run => bail!(failure),
        Some(failure) => bail!(
            "{failure}; `kontiki undo {title} --to {}` tries them again",
            undone.contents_revision
        ),
        None => Ok(()),
    }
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
