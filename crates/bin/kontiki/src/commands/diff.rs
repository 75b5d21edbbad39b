//! `kontiki diff KIND/NAME --revision N`: compares an object with an earlier version of it.

use anyhow::Result;
use kontiki_actions::history::Comparison;
use kontiki_client::diff::Difference;
use kontiki_client::history::ChangeType;
use kontiki_io::style::{Span, Style};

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
    let comparison = Comparison::new(&history, args.revision)?;
    let kind = &object_ref.resource.plural;
    let name = &object_ref.name;
    println!("{kind}/{name}: revision {} → {}", comparison.from, comparison.to);
    match comparison.change {
        ChangeType::Deleted => println_styled!(Style::Bad.of("- deleted")),
        ChangeType::Created => println_styled!(Style::Good.of("+ created")),
        ChangeType::Initial | ChangeType::Changed => {}
    }
    for difference in &comparison.differences {
        println_styled!(styled(difference));
    }
    Ok(())
}

/// The line of a difference, in the colour of an addition, a removal or a change.
pub(super) fn styled(difference: &Difference) -> Span {
    let style = match (&difference.old, &difference.new) {
        (None, Some(_)) => Style::Good,
        (Some(_), None) => Style::Bad,
        _ => Style::Warning,
    };
    style.of(difference.to_string())
}
