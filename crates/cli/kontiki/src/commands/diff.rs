//! `kontiki diff KIND/NAME --revision N`: compares an object with an earlier version of it.

use anyhow::{Result, bail};
use kontiki_client::history::ChangeType;

use super::history::ObjectArgs;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    target: ObjectArgs,
    /// The revision to compare with, from `kontiki history` [default: the previous version]
    #[arg(long, short)]
    revision: Option<u64>,
}

/// Prints one line per changed field.
pub async fn run(args: Args) -> Result<()> {
    let (_, object_ref, history) = args.target.read().await?;
    let (current, older) = history.current_and_older();
    let earlier = match (args.revision, older.last()) {
        (Some(revision), _) => history.at(revision)?,
        (None, Some(before)) => before,
        (None, None) => bail!("the object has no earlier version"),
    };
    let name = &object_ref.name;
    println!(
        "{}/{name}: revision {} → {}",
        object_ref.resource.plural, earlier.revision, current.revision
    );
    match (earlier.change, current.change) {
        (ChangeType::Deleted, ChangeType::Deleted) => {}
        (_, ChangeType::Deleted) => println!("- deleted"),
        (ChangeType::Deleted, _) => println!("+ created"),
        _ => {
            for difference in current.differences(earlier) {
                println!("{difference}");
            }
        }
    }
    Ok(())
}
