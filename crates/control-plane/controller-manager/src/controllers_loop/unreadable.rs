//! Objects that could not be decoded. Each one is logged once, although controllers encounter it again whenever they read its
//! kind.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use kontiki_controllers::Error;

/// The number of remembered errors. If there are more, some are logged again.
const CAPACITY: usize = 1024;

/// The errors that have already been logged. They contain the object's name and revision.
#[derive(Debug, Default)]
pub struct Unreadable(Mutex<HashSet<String>>);

impl Unreadable {
    /// Whether an error has to be logged: it is about an object that was not reported before, or not about a single object.
    pub fn is_news(&self, error: &Error) -> bool {
        let Error::Undecodable(why) = error else {
            return true;
        };
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if told.len() >= CAPACITY {
            told.clear();
        }
        told.insert(why.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_told_of_once_and_other_failures_always() {
        let unreadable = Unreadable::default();
        let odd = |idx: usize| Error::Undecodable(format!("pods/default/{idx}"));
        assert!(unreadable.is_news(&odd(0)));
        assert!(!unreadable.is_news(&odd(0)));
        let invalid = Error::Invalid("no room".into());
        assert!(unreadable.is_news(&invalid) && unreadable.is_news(&invalid));
        assert!((1..=CAPACITY).all(|idx| unreadable.is_news(&odd(idx))));
        assert!(unreadable.is_news(&odd(0)), "it was forgotten");
    }
}
