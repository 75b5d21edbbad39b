//! File names of backups: `kontiki-SERIES-NUMBER-TIME.snapshot`, with `.age` at the end if they are
//! encrypted.
//!
//! The series is random and belongs to one cluster, so clusters can share a destination even if
//! they have the same id. The number orders the backups of a series, even if a clock was wrong.

use std::fmt;

use chrono::{DateTime, NaiveDateTime};

const TIME: &str = "%Y%m%dT%H%M%SZ";

/// The parts of a name. Names sort by series, then from the oldest to the newest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BackupName {
    pub(crate) series: String,
    pub(crate) number: u64,
    pub(crate) unix_s: i64,
    pub(crate) is_encrypted: bool,
}

impl BackupName {
    /// Returns `None` for any other file name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (stem, _) = text.strip_prefix("kontiki-")?.split_once(".snapshot")?;
        let mut parts = stem.split('-');
        let series = parts.next()?;
        let number = parts.next()?;
        let time = parts.next()?;
        let time = NaiveDateTime::parse_from_str(time, TIME).ok()?;
        let name = Self {
            series: series.to_owned(),
            number: number.parse().ok()?,
            unix_s: time.and_utc().timestamp(),
            is_encrypted: text.ends_with(".age"),
        };
        (name.to_string() == text).then_some(name)
    }

    /// The backups to delete once this backup is stored. Of the earlier backups in the same series,
    /// the newest `keep - 1` are kept. If `keep` is 0, all are kept.
    pub(crate) fn superseded(&self, mut stored: Vec<Self>, keep: usize) -> Vec<Self> {
        let Some(n_earlier_kept) = keep.checked_sub(1) else {
            return Vec::new();
        };
        stored.retain(|other| other.series == self.series && other.number < self.number);
        stored.sort();
        stored.truncate(stored.len().saturating_sub(n_earlier_kept));
        stored
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = DateTime::from_timestamp(self.unix_s, 0).unwrap_or_default();
        let series = &self.series;
        let number = self.number;
        let time = time.format(TIME);
        let age = if self.is_encrypted { ".age" } else { "" };
        write!(f, "kontiki-{series}-{number:06}-{time}.snapshot{age}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_file_names_are_not_parsed_as_backups() {
        let text = "kontiki-0a1b-000042-20260101T000000Z.snapshot.age";
        assert_eq!(BackupName::parse(text).unwrap().number, 42);
        for other in [
            &format!("{text}.partial"),
            "kontiki-20260101T000000Z.snapshot",
            "kontiki-0a1b-000042-20260101T000000Z-copy.snapshot",
        ] {
            assert_eq!(BackupName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn retention_goes_by_number_and_spares_other_clusters() {
        let name = |series: &str, number, unix_s| BackupName {
            series: series.into(),
            number,
            unix_s,
            is_encrypted: false,
        };
        // The clock was ahead when the first one was taken.
        let first = name("a", 1, 9000);
        let newest = name("a", 3, 30);
        let stored = vec![newest.clone(), name("b", 1, 0), name("a", 2, 20), first.clone()];
        assert_eq!(newest.superseded(stored.clone(), 2), [first]);
        assert_eq!(newest.superseded(stored.clone(), 1).len(), 2);
        assert_eq!(newest.superseded(stored, 0), []);
    }
}
