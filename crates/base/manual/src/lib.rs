//! The users' manual, embedded from `docs/` at build time, so that every binary can show the pages
//! that its messages name.
//!
//! Only the dashboard and the `kontiki` binary depend on this crate, so that editing a page
//! recompiles little. Other crates may use it in their tests.

mod sections;

pub use sections::{Section, anchor, sections};

/// One Markdown file of the manual.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// The path of the file below `docs/` without `.md`, such as `operate/lost-quorum`.
    pub topic: &'static str,
    /// The text of the first heading.
    pub title: &'static str,
    /// The whole file, including the title.
    pub markdown: &'static str,
}

static PAGES: &[Page] = include!(concat!(env!("OUT_DIR"), "/pages.rs"));

/// Returns all pages: tutorials, guides, pages for operators, and then the reference.
pub fn pages() -> &'static [Page] {
    PAGES
}

/// Returns the page that has exactly this topic.
pub fn page(topic: &str) -> Option<&'static Page> {
    PAGES.iter().find(|page| page.topic == topic)
}

/// Returns whether the manual has the page `TOPIC`, or the section `TOPIC#ANCHOR`.
pub fn exists(reference: &str) -> bool {
    match reference.split_once('#') {
        Some((topic, anchor)) => page(topic).is_some_and(|page| page.section(anchor).is_some()),
        None => page(reference).is_some(),
    }
}

impl Page {
    /// Returns the section that has this anchor.
    pub fn section(&self, anchor: &str) -> Option<Section<'static>> {
        sections(self.markdown).into_iter().find(|section| section.anchor == anchor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_found_by_their_topic() {
        let page = page("operate/lost-quorum").unwrap();
        assert_eq!(page.title, "Recover from a lost quorum");
        assert!(page.markdown.starts_with("# Recover from a lost quorum\n"));
    }

    #[test]
    fn only_users_pages_and_their_sections_exist() {
        assert!(exists("operate/lost-quorum"));
        assert!(exists("operate/lost-quorum#recover-from-a-lost-quorum"));
        for missing in ["operate/lost-quorum#nothing", "lost-quorum", "design/consensus", ""] {
            assert!(!exists(missing), "{missing}");
        }
    }
}
