//! Logs each undecodable object only once, although controllers encounter it again whenever they
//! list its kind.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use kontiki_controllers::Error;

/// The number of remembered errors. If there are more, some are logged again.
const CAPACITY: usize = 1024;

/// The errors that have already been logged. They contain the object's name and revision.
#[derive(Debug, Default)]
pub struct DecodeErrorLog(Mutex<HashSet<String>>);

impl DecodeErrorLog {
    /// Whether an error has to be logged: it is about an object that was not reported before, or
    /// not about a single object.
    pub fn should_log(&self, error: &Error) -> bool {
        let Error::Undecodable(message) = error else {
            return true;
        };
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= CAPACITY {
            logged.clear();
        }
        logged.insert(message.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_decode_errors_are_deduplicated() {
        let decode_errors = DecodeErrorLog::default();
        let undecodable = |idx: usize| Error::Undecodable(format!("pods/default/{idx}"));
        assert!(decode_errors.should_log(&undecodable(0)));
        assert!(!decode_errors.should_log(&undecodable(0)));
        let invalid = Error::Invalid("no room".into());
        assert!(decode_errors.should_log(&invalid) && decode_errors.should_log(&invalid));
        assert!((1..=CAPACITY).all(|idx| decode_errors.should_log(&undecodable(idx))));
        assert!(decode_errors.should_log(&undecodable(0)), "the set should have been cleared");
    }
}
