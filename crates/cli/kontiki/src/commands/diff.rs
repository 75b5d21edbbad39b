//! `kontiki diff KIND/NAME --revision N`: compares an object with an earlier version of it.

use anyhow::{Result, bail};

use super::history::Of;
use crate::versions::Change;

/// Show what has changed in an object since a revision.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    of: Of,
    /// The revision to compare with, from `kontiki history` [default: the version before this one]
    #[arg(long, short)]
    revision: Option<u64>,
}

/// Reads and prints one line a field.
pub async fn run(args: Args) -> Result<()> {
    let (_, subject, history) = args.of.read().await?;
    let (now, older) = history.versions.split_last().expect("there is a version");
    let then = match (args.revision, older.last()) {
        (Some(revision), _) => history.at(revision)?,
        (None, Some(before)) => before,
        (None, None) => bail!("there is one version only"),
    };
    let name = &subject.name;
    println!(
        "{}/{name}: revision {} → {}",
        subject.resource.plural, then.revision, now.revision
    );
    match (then.change, now.change) {
        (Change::Deleted, Change::Deleted) => {}
        (_, Change::Deleted) => println!("- deleted"),
        (Change::Deleted, _) => println!("+ created"),
        _ => now
            .differences(then)
            .iter()
            .for_each(|line| println!("{line}")),
    }
    Ok(())
}
