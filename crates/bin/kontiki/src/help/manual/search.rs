//! Searches the manual, and ranks the pages by their best section.

use std::cmp::Reverse;

use kontiki_io::style::Style;
use kontiki_manual::{Page, Section, sections};

use super::render::{Line, render};

/// The points for each word of the query that occurs in the topic or title of the page.
const POINTS_FOR_TITLE: usize = 8;
/// The points for each word that occurs in the heading of the section.
const POINTS_FOR_HEADING: usize = 6;
/// The points if the section contains the query as a phrase, which is typical when the user has
/// pasted an error message.
const POINTS_FOR_PHRASE: usize = 10;
/// Each occurrence of a word in the text earns one point, up to this limit. The limit keeps long
/// sections from always winning.
const MAX_POINTS_FOR_TEXT: usize = 4;

/// The section of a page that matches best.
pub struct Hit<'a> {
    pub page: &'a Page,
    /// The argument with which `kontiki help` prints the section.
    pub reference: String,
    /// The title of the page and the heading of the section.
    pub title: String,
    /// The paragraph, row or line of code in the section that contains the most words of the query.
    pub line: String,
    score: usize,
}

/// Returns the pages that have a section with all words of the query, best first. Case and
/// punctuation are ignored, and a word also matches longer words that begin with it.
pub fn search<'a>(pages: &'a [Page], query: &str) -> Vec<Hit<'a>> {
    let query = words(query);
    if query.is_empty() {
        return Vec::new();
    }
    let best_hit = |page: &'a Page| {
        let sections = sections(page.markdown);
        let hits = sections.iter().filter_map(|section| hit(page, section, &query));
        hits.min_by_key(|hit| Reverse(hit.score))
    };
    let mut hits: Vec<_> = pages.iter().filter_map(best_hit).collect();
    hits.sort_by_key(|hit| Reverse(hit.score));
    hits
}

fn hit<'a>(page: &'a Page, section: &Section, query: &[String]) -> Option<Hit<'a>> {
    let lines = plain_lines(section.body, page.topic);
    let text = words(&lines.join(" "));
    let title = words(&format!("{} {}", page.topic, page.title));
    let heading = words(section.heading);
    let mut score = 0;
    for word in query {
        let mut points = count(&text, word).min(MAX_POINTS_FOR_TEXT);
        if count(&title, word) > 0 {
            points += POINTS_FOR_TITLE;
        }
        if count(&heading, word) > 0 {
            points += POINTS_FOR_HEADING;
        }
        if points == 0 {
            return None;
        }
        score += points;
    }
    if has_phrase(&text, query) || has_phrase(&heading, query) {
        score += POINTS_FOR_PHRASE;
    }
    let line = lines.into_iter().min_by_key(|line| {
        let line = words(line);
        let n_words = query.iter().filter(|word| count(&line, word) > 0).count();
        Reverse((has_phrase(&line, query), n_words))
    });
    let mut reference = page.topic.to_owned();
    let mut title = page.title.to_owned();
    if section.level > 1 {
        reference += &format!("#{}", section.anchor);
        title += &format!(" > {}", section.heading);
    }
    Some(Hit { page, reference, title, line: line.unwrap_or_default(), score })
}

/// The text that a reader sees, with one line for each paragraph. It omits the faint parts, such as
/// the targets of links, because they say nothing about the subject of this page.
fn plain_lines(markdown: &str, topic: &str) -> Vec<String> {
    let plain = |line| match line {
        Line::Code(code) => code,
        Line::Text(spans) => {
            let spans = spans.into_iter().filter(|span| span.style != Style::Faint);
            spans.map(|span| span.text).collect()
        }
    };
    let lines = render(markdown, topic, usize::MAX).into_iter().map(plain);
    lines
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .filter(|line| !line.is_empty())
        .collect()
}

fn words(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.map(str::to_lowercase).collect()
}

fn count(text: &[String], word: &str) -> usize {
    text.iter().filter(|candidate| candidate.starts_with(word)).count()
}

/// Whether the query has several words, and the text has them next to each other.
fn has_phrase(text: &[String], query: &[String]) -> bool {
    let matches = |window: &[String]| window.iter().zip(query).all(|(a, b)| a.starts_with(b));
    query.len() > 1 && text.windows(query.len()).any(matches)
}

/// Shortens a line to `width` characters, and keeps the part that has the most words of the query.
pub fn excerpt(line: &str, query: &str, width: usize) -> String {
    const ELLIPSIS: &str = "...";
    const WORDS_BEFORE_MATCH: usize = 3;
    if line.chars().count() <= width {
        return line.to_owned();
    }
    let query = words(query);
    let n_matches = |text: &str| {
        let text = words(text);
        query.iter().filter(|word| count(&text, word) > 0).count()
    };
    let pieces: Vec<_> = line.split(' ').collect();
    let shortened_from = |start: usize| {
        let mut text = if start > 0 { ELLIPSIS.to_owned() } else { String::new() };
        for piece in &pieces[start..] {
            if text.chars().count() + piece.chars().count() + 1 + ELLIPSIS.len() > width {
                return format!("{}{ELLIPSIS}", text.trim_end());
            }
            text += piece;
            text.push(' ');
        }
        text.trim_end().to_owned()
    };
    let matches = (0..pieces.len()).filter(|&index| n_matches(pieces[index]) > 0);
    let starts = std::iter::once(0).chain(matches.map(|it| it.saturating_sub(WORDS_BEFORE_MATCH)));
    starts.map(shortened_from).min_by_key(|text| Reverse(n_matches(text))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGES: &[Page] = &[
        Page {
            topic: "a/text",
            title: "Text",
            markdown: "# Text\n\nFirst.\n\n## More\n\nOther.\n\nThe log is\nfull of disks.\n",
        },
        Page { topic: "a/heading", title: "Heading", markdown: "# Heading\n## A full disk\n" },
        Page { topic: "a/disks", title: "Disks", markdown: "# Disks\n\nHow large.\n" },
        Page { topic: "a/link", title: "Link", markdown: "# Link\n[x](disks.md)\n<!-- disk -->\n" },
    ];

    fn references(query: &str) -> Vec<String> {
        search(PAGES, query).into_iter().map(|hit| hit.reference).collect()
    }

    #[test]
    fn titles_rank_before_headings_and_text() {
        assert_eq!(references("DISK"), ["a/disks", "a/heading#a-full-disk", "a/text#more"]);
    }

    #[test]
    fn all_words_must_be_in_one_section() {
        assert_eq!(references("log, disk"), ["a/text#more"]);
        for query in ["first log", "isk", "", "--"] {
            assert!(references(query).is_empty(), "{query}");
        }
    }

    #[test]
    fn hit_names_the_section_and_the_matching_line() {
        let hit = search(PAGES, "log is full").remove(0);
        assert_eq!(hit.title, "Text > More");
        assert_eq!(hit.line, "The log is full of disks.");
    }

    #[test]
    fn excerpt_keeps_the_matching_words() {
        let line = "one two three four five six seven eight nine ten eleven twelve";
        assert_eq!(excerpt(line, "eight", 34), "...five six seven eight nine...");
        assert_eq!(excerpt(line, "two", 20), "one two three...");
        assert_eq!(excerpt(line, "two", 100), line);
    }
}
