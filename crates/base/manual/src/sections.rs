//! Splits a Markdown page at its headings, and derives the anchors by which links name them.

/// A heading and the text below it.
#[derive(Debug, PartialEq, Eq)]
pub struct Section<'a> {
    /// The number of `#` signs in front of the heading.
    pub level: usize,
    pub heading: &'a str,
    /// The name of the section in links. It is unique within the page.
    pub anchor: String,
    /// The heading and everything up to the next heading of the same or a higher rank. This
    /// includes the subsections.
    pub markdown: &'a str,
    /// The text between the heading and the next heading of any rank.
    pub body: &'a str,
}

/// Returns the anchor that GitHub and mdBook give to a heading. [`sections`] also appends a number
/// to the anchor if a page repeats the heading.
pub fn anchor(heading: &str) -> String {
    let mut anchor = heading.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
    anchor
}

/// Returns one section for each heading of the page, in the order of the page.
pub fn sections(markdown: &str) -> Vec<Section<'_>> {
    let headings = headings(markdown);
    let start_of = |next: Option<&Heading>| next.map_or(markdown.len(), |next| next.start);
    let mut sections: Vec<Section> = Vec::new();
    for (index, heading) in headings.iter().enumerate() {
        let later = &headings[index + 1..];
        let end = start_of(later.iter().find(|next| next.level <= heading.level));
        sections.push(Section {
            level: heading.level,
            heading: heading.text,
            anchor: unique_anchor(heading.text, &sections),
            markdown: &markdown[heading.start..end],
            body: &markdown[heading.end..start_of(later.first())],
        });
    }
    sections
}

fn unique_anchor(heading: &str, earlier: &[Section]) -> String {
    let plain = anchor(heading);
    let mut candidate = plain.clone();
    let mut n_repeats = 0;
    while earlier.iter().any(|section| section.anchor == candidate) {
        n_repeats += 1;
        candidate = format!("{plain}-{n_repeats}");
    }
    candidate
}

/// The line of a heading. `start` and `end` are byte offsets in the page.
struct Heading<'a> {
    level: usize,
    text: &'a str,
    start: usize,
    end: usize,
}

/// Skips code blocks, in which a line that starts with `#` is a comment.
fn headings(markdown: &str) -> Vec<Heading<'_>> {
    let mut headings = Vec::new();
    let mut is_in_code = false;
    let mut end = 0;
    for line in markdown.split_inclusive('\n') {
        let start = end;
        end += line.len();
        is_in_code ^= line.trim_start().starts_with("```");
        let rest = line.trim_start_matches('#');
        let level = line.len() - rest.len();
        if !is_in_code && level > 0 && rest.starts_with(' ') {
            headings.push(Heading { level, text: rest.trim(), start, end });
        }
    }
    headings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anchors_drop_punctuation_and_number_repeats() {
        let page =
            "# A replica's `data-dir`\n## From 0.1.0\n```sh\n# comment\n```\n## From 0.1.0\n";
        let anchors: Vec<_> = sections(page).into_iter().map(|section| section.anchor).collect();
        assert_eq!(anchors, ["a-replicas-data-dir", "from-010", "from-010-1"]);
    }

    #[test]
    fn section_includes_its_subsections() {
        let page = "# Title\n## A\na\n### B\nb\n## C\nc";
        let sections = sections(page);
        assert_eq!(sections[0].markdown, page);
        assert_eq!(sections[1].markdown, "## A\na\n### B\nb\n");
        assert_eq!(sections[1].body, "a\n");
        assert_eq!(sections[3].body, "c");
    }
}
