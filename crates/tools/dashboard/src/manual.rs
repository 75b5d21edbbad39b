//! Renders the pages of the embedded manual as HTML, so that the dashboard can link from a reported
//! problem to the manual without Internet access.
//!
//! The paths below `/dashboard/manual/` mirror `docs/`, without `.md`. The pages are served with
//! the content security policy of the other assets, so they contain no inline script or style.

use std::fmt::Write as _;

use kontiki_manual::Page;
use pulldown_cmark::{Alignment, Event, Options, Parser, Tag, TagEnd, html};

use crate::ROOT;

/// The path of the manual, relative to [`ROOT`].
pub const PREFIX: &str = "manual/";

/// Returns the HTML document of a page.
pub fn render(page: &Page) -> String {
    document(page.title, &render_markdown(page.topic, page.markdown))
}

/// Returns the HTML document that lists all pages, grouped by their directory.
pub fn render_contents() -> String {
    let mut markdown = "# Manual\n".to_owned();
    let mut last_directory = "";
    for Page { topic, title, .. } in kontiki_manual::pages() {
        let (directory, _) = topic.split_once('/').unwrap_or_default();
        if directory != last_directory {
            let _ = writeln!(markdown, "\n## {directory}\n");
            last_directory = directory;
        }
        let _ = writeln!(markdown, "- [{title}]({topic}.md)");
    }
    document("Manual", &render_markdown("", &markdown))
}

/// `title` is plain text, and `body` is HTML.
fn document(title: &str, body: &str) -> String {
    let mut escaped = String::new();
    html::push_html(&mut escaped, [Event::Text(title.into())].into_iter());
    format!(include_str!("manual.html"), title = escaped, root = ROOT, prefix = PREFIX, body = body)
}

/// Converts the Markdown of the page `topic` to HTML. Raw HTML becomes text, comments are dropped,
/// and an image is replaced by its description.
fn render_markdown(topic: &str, markdown: &str) -> String {
    let mut sections = kontiki_manual::sections(markdown).into_iter().peekable();
    let mut is_in_comment = false;
    let mut is_link_dropped = false;
    let parser = Parser::new_ext(markdown, Options::ENABLE_TABLES).into_offset_iter();
    let events = parser.filter_map(|(event, range)| match event {
        Event::Start(Tag::Heading { level, classes, attrs, .. }) => {
            let section = sections.next_if(|it| markdown[range.start..].starts_with(it.markdown));
            let id = section.map(|section| section.anchor.into());
            Some(Event::Start(Tag::Heading { level, id, classes, attrs }))
        }
        Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
            let href = resolve_link(topic, &dest_url);
            is_link_dropped = href.is_none();
            Some(Event::Start(Tag::Link { link_type, dest_url: href?.into(), title, id }))
        }
        Event::End(TagEnd::Link) if is_link_dropped => None,
        Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => None,
        // Remove the alignment of columns. It would be rendered as an inline style, which the
        // content security policy forbids.
        Event::Start(Tag::Table(columns)) => {
            Some(Event::Start(Tag::Table(vec![Alignment::None; columns.len()])))
        }
        // The parser emits a block of HTML line by line, so an HTML comment can span several
        // events.
        Event::Html(text) | Event::InlineHtml(text) => {
            if is_in_comment || text.trim_start().starts_with("<!--") {
                is_in_comment = !text.contains("-->");
                return None;
            }
            Some(Event::Text(text))
        }
        other => Some(other),
    });
    let mut output = String::new();
    html::push_html(&mut output, events);
    output
}

/// Returns the address for a link on the page `topic`. Returns `None` if the link leads neither to
/// a page of the manual nor to a web site, for example to a file of the source tree.
fn resolve_link(topic: &str, link: &str) -> Option<String> {
    if ["#", "https://", "http://"].iter().any(|prefix| link.starts_with(prefix)) {
        return Some(link.to_owned());
    }
    let (path, section) = link.split_at(link.find('#').unwrap_or(link.len()));
    let mut segments = Vec::from_iter(topic.split('/'));
    segments.pop();
    for segment in path.strip_suffix(".md")?.split('/') {
        match segment {
            "." => {}
            ".." => _ = segments.pop()?,
            name => segments.push(name),
        }
    }
    let page = kontiki_manual::page(&segments.join("/"))?;
    Some(format!("{ROOT}{PREFIX}{}{section}", page.topic))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn html_of(markdown: &str) -> String {
        render_markdown("guides/example", markdown)
    }

    #[test]
    fn raw_html_is_text_and_comments_are_dropped() {
        let html = html_of("<!-- one\ntwo -->\n\n<script>x</script>\n\nA <b>c</b><!-- three -->.");
        assert_eq!(html, "&lt;script&gt;x&lt;/script&gt;\n<p>A &lt;b&gt;c&lt;/b&gt;.</p>\n");
        assert_eq!(html_of("![A picture](https://a.test/b.png)"), "<p>A picture</p>\n");
        assert!(!html_of("| a |\n|--:|\n| 1 |").contains("style"));
    }

    #[test]
    fn links_lead_to_pages_sections_and_web_sites_only() {
        for (link, href) in [
            ("https.md", "/dashboard/manual/guides/https"),
            ("../operate/nodes.md#drain-a-node", "/dashboard/manual/operate/nodes#drain-a-node"),
            ("#below", "#below"),
            ("https://a.test/b.md", "https://a.test/b.md"),
        ] {
            assert_eq!(
                html_of(&format!("[a]({link})")),
                format!("<p><a href=\"{href}\">a</a></p>\n")
            );
        }
        for link in
            ["javascript:alert(1)", "../design/health.md", "../../guides/https.md", "a.yaml"]
        {
            assert_eq!(html_of(&format!("[a]({link})")), "<p>a</p>\n", "{link}");
        }
    }

    #[test]
    fn every_page_is_listed_and_has_the_anchors_of_its_sections() {
        let contents = render_contents();
        for page in kontiki_manual::pages() {
            assert!(contents.contains(&format!("href=\"{ROOT}{PREFIX}{}\"", page.topic)));
            let html = render(page);
            for section in kontiki_manual::sections(page.markdown) {
                let heading = format!("<h{} id=\"{}\">", section.level, section.anchor);
                assert!(html.contains(&heading), "{} has no {heading}", page.topic);
            }
        }
    }
}
