//! A machine as the user names it on the command line.

use std::fmt;
use std::str::FromStr;

const SCHEME: &str = "ssh://";

/// `[USER@]HOST[:PORT]`, where the host may be an alias of the user's SSH configuration.
///
/// Only plain characters are accepted, because ssh puts the user and the host into shell commands
/// such as a `ProxyCommand`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination(String);

impl Destination {
    /// The argument for ssh, which only accepts a port in a URL.
    pub fn to_argument(&self) -> String {
        // An IPv6 address has several colons.
        let has_port = self.0.matches(':').count() == 1;
        if has_port { format!("{SCHEME}{self}") } else { self.0.clone() }
    }
}

impl FromStr for Destination {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix(SCHEME).unwrap_or(text);
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "._-:".contains(it);
        let is_word =
            |part: &str| !part.is_empty() && !part.starts_with('-') && part.chars().all(is_plain);
        if !text.split('@').all(is_word) {
            return Err(
                "expected [USER@]HOST[:PORT], with only letters, digits, dots, dashes and \
                        underscores in the names",
            );
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_needs_a_url() {
        for (text, argument) in [
            ("web_1", "web_1"),
            ("anna@192.0.2.1", "anna@192.0.2.1"),
            ("anna@2001:db8::1", "anna@2001:db8::1"),
            ("anna@web:2222", "ssh://anna@web:2222"),
            ("ssh://web:2222", "ssh://web:2222"),
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_argument(), argument);
        }
    }

    #[test]
    fn text_that_could_be_an_option_or_shell_code_is_refused() {
        for text in ["", "-v", "ssh://-v", "anna@-v", "@web", "a b", "a;b", "$(a)", "a%h", "a\nb"] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }
}
