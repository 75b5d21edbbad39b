//! `kontiki undo KIND/NAME`: restores an earlier version of an object, even of a deleted one.

use anyhow::Result;
use kontiki_actions::undo::undo;

use super::history::ObjectArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: ObjectArgs,
    /// The revision to restore, from `kontiki history` [default: the previous version]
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
    let (kind, name) = (&object_ref.resource.plural, &object_ref.name);
    match undone.revision {
        Some(revision) => {
            println!(
                "{kind}/{name} was {outcome} from revision {source_revision}, and is now at revision {revision}"
            );
        }
        None => {
            println!("{kind}/{name} would be {outcome} from revision {source_revision} (dry run)")
        }
    }
    Ok(())
}
