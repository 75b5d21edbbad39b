//! Requests that a client sends to an agent through `pods/exec`, for features that the Kubernetes
//! API lacks: running a command as another user, and sending a signal.
//!
//! A request is encoded as a command whose program is [`EXEC_PROGRAM`], so authorization, admission
//! and the audit log see the whole request. No container can have that program. A kubelet or an
//! older agent tries to start it, fails, and runs nothing.

use crate::EXEC_PROGRAM;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request<'a> {
    /// Runs a command as `USER[:GROUP]`, each a name or a number.
    RunAs { user: &'a str, command: &'a [String] },
    /// Sends a signal, such as `SIGINT`, to the container's main process.
    Signal(&'a str),
}

impl<'a> Request<'a> {
    /// Decodes the request in a command. Returns `None` for an ordinary command, and for an unknown
    /// request, which then fails like a missing program.
    pub fn parse(words: &'a [String]) -> Option<Self> {
        let [program, verb, argument, command @ ..] = words else {
            return None;
        };
        match (program.as_str(), verb.as_str(), command) {
            (EXEC_PROGRAM, "run-as", [_, ..]) => Some(Self::RunAs { user: argument, command }),
            (EXEC_PROGRAM, "signal", []) => Some(Self::Signal(argument)),
            _ => None,
        }
    }

    pub fn to_words(self) -> Vec<String> {
        let (verb, argument, command) = match self {
            Self::RunAs { user, command } => ("run-as", user, command),
            Self::Signal(signal) => ("signal", signal, &[][..]),
        };
        [&[EXEC_PROGRAM, verb, argument].map(String::from)[..], command].concat()
    }
}

/// Whether `USER[:GROUP]` is certain not to be root. Only a positive 32-bit number is: an image's
/// `/etc/passwd` may map any name to root, and runtimes truncate larger numbers.
pub fn is_non_root(user: &str) -> bool {
    let user = user.split_once(':').map_or(user, |(user, _)| user);
    user.bytes().all(|byte| byte.is_ascii_digit()) && user.parse::<i32>().is_ok_and(|uid| uid > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_read_back_and_other_commands_are_left_alone() {
        let command = ["id".to_owned(), "-u".to_owned()];
        for request in
            [Request::RunAs { user: "7:7", command: &command }, Request::Signal("SIGINT")]
        {
            assert_eq!(Request::parse(&request.to_words()), Some(request));
        }
        for words in [
            ["sh", "signal", "SIGINT"],
            [EXEC_PROGRAM, "run-as", "7"],
            [EXEC_PROGRAM, "later", "7"],
        ] {
            assert_eq!(Request::parse(&words.map(String::from)), None, "{words:?}");
        }
    }

    #[test]
    fn only_small_positive_numbers_are_not_root() {
        assert!(is_non_root("1000") && is_non_root("1000:0"));
        for user in ["", ":7", "0", "00:7", "+7", "-7", "www", "4294967296"] {
            assert!(!is_non_root(user), "{user}");
        }
    }
}
