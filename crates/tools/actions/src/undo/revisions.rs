//! Parses and prints the set of revisions that an apply has written. They identify the apply in the
//! history, so nothing else has to be stored about it.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// The most revisions in a set, which is also the most changes that the history lists at once.
pub(super) const MAX_REVISIONS: u32 = 50_000;

/// A set of revisions, written as `1234-1236,1240`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revisions(pub(crate) BTreeSet<u64>);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseRevisionsError {
    #[error(
        "expected the ID that `kontiki apply` has printed, such as 1234-1236,1240@5f0c2a9e41b7"
    )]
    Syntax,
    #[error("at most {} revisions can be undone at once", MAX_REVISIONS)]
    TooMany,
}

impl Revisions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromStr for Revisions {
    type Err = ParseRevisionsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number =
            |text: &str| text.trim().parse::<u64>().map_err(|_| ParseRevisionsError::Syntax);
        let mut revisions = BTreeSet::new();
        for range in text.split(',') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            let first = number(first)?;
            let last = number(last)?;
            let n_more = last.checked_sub(first).ok_or(ParseRevisionsError::Syntax)?;
            if n_more.saturating_add(revisions.len() as u64) >= u64::from(MAX_REVISIONS) {
                return Err(ParseRevisionsError::TooMany);
            }
            revisions.extend(first..=last);
        }
        Ok(Self(revisions))
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revisions = Vec::from_iter(self.0.iter().copied());
        let ranges = revisions.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            _ => run[0].to_string(),
        });
        f.write_str(&Vec::from_iter(ranges).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trips_and_is_bounded() {
        let revisions: Revisions = "9,3-5,6".parse().unwrap();
        assert_eq!(revisions.to_string(), "3-6,9");
        for text in ["", "a", "5-3", "1,", "1-2-3"] {
            assert_eq!(text.parse::<Revisions>(), Err(ParseRevisionsError::Syntax), "{text}");
        }
        let all = format!("0-{}", u64::MAX);
        assert_eq!(all.parse::<Revisions>(), Err(ParseRevisionsError::TooMany));
    }
}
