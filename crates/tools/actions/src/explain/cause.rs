//! One reason why an object does not work.

use serde::Serialize;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Cause {
    /// What is wrong, in one sentence.
    pub summary: String,
    /// The messages that show it.
    pub details: Vec<String>,
    /// The last lines that a failed container wrote.
    pub log: Vec<String>,
    /// What to do about it.
    pub remedy: Option<String>,
}

impl Cause {
    pub(super) fn new(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), ..Self::default() }
    }

    /// Adds a detail, unless it is empty.
    pub(super) fn detail(mut self, detail: impl AsRef<str>) -> Self {
        let detail = detail.as_ref().trim();
        if !detail.is_empty() {
            self.details.push(detail.to_owned());
        }
        self
    }

    pub(super) fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }
}
