//! Finds the page or section that a user has named, and suggests others if there is none.

use std::fmt::Write as _;

use clap::CommandFactory as _;
use kontiki_manual::{Page, anchor, pages, sections};

use super::{pages_named, search};
use crate::commands::Cli;
use crate::help::visible_subcommands;

const MAX_SUGGESTIONS: usize = 5;
/// A name is only suggested if it has at least this fraction of its characters in common with the
/// name that the user typed.
const MIN_SIMILARITY: f32 = 0.75;

/// A page of the manual, or one section of a page.
#[derive(Debug, Clone)]
pub struct Topic {
    pub page: &'static Page,
    pub markdown: &'static str,
}

impl Topic {
    /// Parses the name of a page, optionally followed by `#SECTION`. The name can be a full topic
    /// (`operate/lost-quorum`), a file name that only one page has (`lost-quorum`), or a path
    /// (`docs/operate/lost-quorum.md`). Paths are accepted because the messages of earlier releases
    /// contain them.
    pub fn parse(text: &str) -> Result<Self, String> {
        // A topic that is copied from a message often includes the punctuation around it.
        let text = text.trim_matches(['.', ',', '(', ')', '`']).to_lowercase();
        let (path, section_name) = text.split_once('#').unwrap_or((&text, ""));
        let path = path.strip_prefix("docs/").unwrap_or(path);
        let page = find_page(path.strip_suffix(".md").unwrap_or(path))?;
        if section_name.is_empty() {
            return Ok(Self { page, markdown: page.markdown });
        }
        match page.section(&anchor(section_name)) {
            Some(section) => Ok(Self { page, markdown: section.markdown }),
            None => Err(unknown_section(page)),
        }
    }
}

/// The directory of a page, such as `operate`.
pub fn chapter(page: &Page) -> &'static str {
    page.topic.split_once('/').map_or("", |(chapter, _)| chapter)
}

/// The last part of a page's topic, such as `lost-quorum`.
pub fn file_name(page: &Page) -> &'static str {
    page.topic.split_once('/').map_or(page.topic, |(_, name)| name)
}

fn find_page(name: &str) -> Result<&'static Page, String> {
    if let Some(page) = kontiki_manual::page(name) {
        return Ok(page);
    }
    match pages_named(name).collect::<Vec<_>>()[..] {
        [] => Err(unknown_page(name)),
        [page] => Ok(page),
        ref candidates => Err(with_choices(
            "several pages have this name. Choose one:",
            candidates.iter().map(|page| choice(page)).collect(),
        )),
    }
}

fn unknown_page(name: &str) -> String {
    const PROBLEM: &str = "no command and no page of the manual has this name.";
    const ADVICE: &str =
        "`kontiki help --list` lists all pages, and `kontiki help --search WORDS` searches them.";
    let suggestions = suggestions(name);
    if suggestions.is_empty() {
        return format!("{PROBLEM}\n\n{ADVICE}");
    }
    let choices = with_choices(&format!("{PROBLEM} These may help:"), suggestions);
    format!("{choices}\n\n{ADVICE}")
}

/// Suggests the commands and pages that have a similar name. If there are none, it suggests the
/// results of a search for the name.
fn suggestions(name: &str) -> Vec<(String, String)> {
    let name = name.trim_end_matches('/');
    let in_chapter = pages().iter().filter(|page| chapter(page) == name);
    let mut found: Vec<_> = in_chapter.map(choice).collect();
    if !found.is_empty() {
        return found;
    }
    let name = name.rsplit('/').next().unwrap_or(name);
    let root = Cli::command();
    let commands = visible_subcommands(&root).map(clap::Command::get_name);
    let mut names: Vec<&str> = commands.collect();
    for page in pages() {
        names.push(file_name(page));
    }
    names.sort_unstable();
    names.dedup();
    for similar in similar::get_close_matches(name, &names, MAX_SUGGESTIONS, MIN_SIMILARITY) {
        if let Some(about) = root.find_subcommand(similar).and_then(clap::Command::get_about) {
            found.push((similar.to_owned(), about.to_string()));
        }
        found.extend(pages_named(similar).map(choice));
    }
    if found.is_empty() {
        let hits = search::search(pages(), name).into_iter().take(MAX_SUGGESTIONS);
        found.extend(hits.map(|hit| choice(hit.page)));
    }
    found
}

fn unknown_section(page: &Page) -> String {
    let choices = sections(page.markdown).into_iter().map(|section| match section.level {
        1 => page.topic.to_owned(),
        _ => format!("{}#{}", page.topic, section.anchor),
    });
    with_choices(
        &format!("the page {} has no such section. Choose one of these:", page.topic),
        choices.map(|reference| (reference, String::new())).collect(),
    )
}

fn choice(page: &Page) -> (String, String) {
    (page.topic.to_owned(), page.title.to_owned())
}

/// Appends a `kontiki help` command to `message` for each choice. A choice consists of the
/// command's argument and a description.
fn with_choices(message: &str, choices: Vec<(String, String)>) -> String {
    let width = choices.iter().map(|(argument, _)| argument.len()).max().unwrap_or(0);
    let mut text = format!("{message}\n");
    for (argument, description) in choices {
        let line = format!("kontiki help {argument:<width$}  {description}");
        let _ = write!(text, "\n  {}", line.trim_end());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_topic_names_the_same_page() {
        for text in [
            "operate/lost-quorum",
            "docs/operate/lost-quorum.md",
            "(docs/operate/lost-quorum.md).",
            "lost-quorum",
            "Lost-Quorum#",
        ] {
            let topic = Topic::parse(text).unwrap();
            assert_eq!(topic.page.topic, "operate/lost-quorum", "{text}");
            assert_eq!(topic.markdown, topic.page.markdown, "{text}");
        }
    }

    #[test]
    fn section_is_named_by_its_anchor_or_its_heading() {
        for text in [
            "docs/operate/lost-quorum.md#salvage-a-damaged-log",
            "lost-quorum#Salvage a damaged log",
        ] {
            assert!(Topic::parse(text).unwrap().markdown.starts_with("## Salvage"), "{text}");
        }
    }

    #[test]
    fn errors_offer_commands_to_run_instead() {
        for (text, offered) in [
            ("troubleshooting", "guides/troubleshooting"),
            ("troubleshooting", "operate/troubleshooting"),
            ("lost-qourum", "operate/lost-quorum"),
            ("guides/lost-quorum", "operate/lost-quorum"),
            ("quorum", "operate/lost-quorum"),
            ("operate/", "operate/lost-quorum"),
            ("stauts", "status"),
            ("lost-quorum#salvage", "operate/lost-quorum#salvage-a-damaged-log"),
            ("", "--list"),
            ("#", "--list"),
            ("ünknown/../ü", "--list"),
        ] {
            let error = Topic::parse(text).unwrap_err();
            assert!(error.contains(&format!("kontiki help {offered}")), "{text}: {error}");
        }
    }
}
