//! `kontiki help TOPIC`: prints, lists and searches the manual that is embedded in the binary. It
//! needs no cluster and no kubeconfig, because people read the manual when their cluster is down.

mod inline;
mod render;
mod search;
mod topic;

use anyhow::{Result, ensure};
use kontiki_io::style::{Style, write_stdout_line};

use self::render::Line;
use self::topic::Topic;

/// The maximum width of the output, because longer lines are hard to read. Output to a pipe always
/// has this width.
const MAX_WIDTH: usize = 100;
/// The layout needs this many columns, even in a terminal that has fewer.
const MIN_WIDTH: usize = 40;
const MAX_SEARCH_RESULTS: usize = 10;

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Args {
    /// A page such as `operate/lost-quorum` or `lost-quorum`. Append `#SECTION` to print only that
    /// section
    #[arg(value_parser = Topic::parse)]
    topic: Option<Topic>,
    /// List all topics
    #[arg(long)]
    list: bool,
    /// Find the sections that contain all of these words
    #[arg(long, value_name = "WORDS", num_args = 1..)]
    search: Vec<String>,
}

/// Returns the clap definition of `kontiki help` that is used if the argument is not the name of a
/// command.
pub fn command() -> clap::Command {
    <Args as clap::Args>::augment_args(clap::Command::new("help"))
        .about("Print the help of a command or a page of the manual, or search the manual")
        .override_usage("kontiki help [COMMAND [SUBCOMMAND] | TOPIC | --list | --search WORDS...]")
}

pub fn run(args: &Args) -> Result<()> {
    match &args.topic {
        Some(topic) => print_topic(topic),
        None if args.list => print_list(),
        None => print_search_results(&args.search.join(" "))?,
    }
    Ok(())
}

/// The pages whose file has this name, such as `operate/upgrade` for `upgrade`.
pub fn pages_named(name: &str) -> impl Iterator<Item = &'static kontiki_manual::Page> {
    kontiki_manual::pages().iter().filter(move |page| topic::file_name(page) == name)
}

fn width() -> usize {
    // A serial console reports a width of 0.
    match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 => usize::from(size.ws_col).clamp(MIN_WIDTH, MAX_WIDTH),
        _ => MAX_WIDTH,
    }
}

fn print_topic(topic: &Topic) {
    for line in render::render(topic.markdown, topic.page.topic, width()) {
        match line {
            Line::Text(spans) => write_stdout_line(&spans),
            Line::Code(code) => println!("{code}"),
        }
    }
}

fn print_list() {
    let pages = kontiki_manual::pages();
    let width = pages.iter().map(|page| page.topic.len()).max().unwrap_or(0);
    for chapter in pages.chunk_by(|a, b| topic::chapter(a) == topic::chapter(b)) {
        for page in chapter {
            println_styled!(Style::Strong.of(format!("{:<width$}", page.topic)), "  ", page.title);
        }
        println!();
    }
    println!("`kontiki help TOPIC` prints a page, and `kontiki help --search WORDS` finds one.");
}

fn print_search_results(query: &str) -> Result<()> {
    let hits = search::search(kontiki_manual::pages(), query);
    ensure!(
        !hits.is_empty(),
        "no section of the manual contains all words of {query:?}. Try fewer words, or list the \
         topics with `kontiki help --list`."
    );
    let width = width();
    for (index, hit) in hits.iter().take(MAX_SEARCH_RESULTS).enumerate() {
        if index > 0 {
            println!();
        }
        println_styled!(Style::Strong.of(format!("kontiki help {}", hit.reference)));
        println_styled!("  ", Style::Faint.of(&hit.title));
        if !hit.line.is_empty() {
            println!("  {}", search::excerpt(&hit.line, query, width - 2));
        }
    }
    if hits.len() > MAX_SEARCH_RESULTS {
        println!(
            "\nThese are the best {MAX_SEARCH_RESULTS} of {} pages. Add words to narrow the search.",
            hits.len()
        );
    }
    Ok(())
}
