//! Prints an error together with its causes.

use std::error::Error;
use std::fmt;

/// Displays an error and each of its sources, separated by colons.
///
/// Many errors of this project include their cause in their own message, so that Events and log
/// lines show it. anyhow's `{:#}` prints such a cause twice. This type skips a source if the
/// text so far ends with its message.
pub struct ErrorChain<'a>(pub &'a (dyn Error + 'static));

impl fmt::Display for ErrorChain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.0.to_string();
        for source in std::iter::successors(self.0.source(), |&error| error.source()) {
            let message = source.to_string();
            if !text.ends_with(&message) {
                text = format!("{text}: {message}");
            }
        }
        f.write_str(&text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_printed_once() {
        let error = anyhow::anyhow!("bad sector")
            .context("cannot read the key: bad sector")
            .context("cannot start");
        let text = ErrorChain(error.as_ref()).to_string();
        assert_eq!(text, "cannot start: cannot read the key: bad sector");
    }
}
