//! Exchanges the code in a link for the session's token.
//!
//! A link is not secret enough to be the token: it stays in the browser's history, and other users
//! see it among the arguments of the process that opens it. So a code works once, and not for a
//! process of another user.

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::status::{Reason, Status};
use subtle::ConstantTimeEq as _;
use tokio::sync::watch;

pub struct Login {
    code: watch::Sender<String>,
    token: String,
    allowed_uids: Vec<u32>,
}

impl Login {
    pub fn new(allowed_uids: Vec<u32>) -> Self {
        Self { code: watch::Sender::new(new_secret()), token: new_secret(), allowed_uids }
    }

    /// Subscribes to the currently valid code.
    pub fn codes(&self) -> watch::Receiver<String> {
        self.code.subscribe()
    }

    pub fn accepts(&self, token: &str) -> bool {
        is_equal(token, &self.token)
    }

    /// Returns the token. `owner` finds the user of the connecting process; there is none for a
    /// browser outside this kernel, as with WSL.
    pub fn redeem(&self, code: &str, owner: impl FnOnce() -> Option<u32>) -> Result<&str, Status> {
        // Another user's attempt consumes the code too. Otherwise that user could retry until the
        // lookup of the socket's owner happens to fail.
        let is_valid = self.code.send_if_modified(|current| {
            let is_valid = is_equal(code, current);
            if is_valid {
                *current = new_secret();
            }
            is_valid
        });
        if !is_valid {
            let message =
                "this link has been used. Open the newest link that `kontiki dashboard` printed.";
            return Err(Status::new(Reason::Unauthorized, message));
        }
        if owner().is_some_and(|uid| !self.allowed_uids.contains(&uid)) {
            let message = "the browser and `kontiki dashboard` run as different users. Run both \
                as the same user.";
            return Err(Status::new(Reason::Forbidden, message));
        }
        Ok(&self.token)
    }
}

/// 128 random bits.
fn new_secret() -> String {
    format!("{:016x}{:016x}", SystemRandom.bits(), SystemRandom.bits())
}

fn is_equal(given: &str, secret: &str) -> bool {
    given.as_bytes().ct_eq(secret.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_works_once_and_only_for_its_user() {
        let login = Login::new(vec![1000]);
        let code = || login.codes().borrow().clone();
        let refusal = |code: &str, uid| login.redeem(code, || Some(uid)).unwrap_err().reason;
        let first = code();
        assert_eq!(refusal("", 1000), Reason::Unauthorized);
        assert!(!login.accepts(&first) && !login.accepts(""));
        assert!(login.accepts(login.redeem(&first, || Some(1000)).unwrap()));
        assert_eq!(refusal(&first, 1000), Reason::Unauthorized);

        let second = code();
        assert_eq!(refusal(&second, 1001), Reason::Forbidden);
        assert!(login.redeem(&second, || None).is_err());
        assert!(login.redeem(&code(), || None).is_ok());
    }
}
