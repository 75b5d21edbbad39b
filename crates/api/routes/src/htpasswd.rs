//! The formats of password hashes in `htpasswd` files. The control plane validates the hashes, and
//! the proxies verify passwords.

/// The highest cost of bcrypt, at which one attempt takes about a second. `htpasswd -B` uses 5, and
/// most libraries 10 or 12.
pub const MAX_BCRYPT_COST: u32 = 14;
/// The highest number of rounds of SHA-crypt. The default is 5,000.
pub const MAX_SHA_ROUNDS: u32 = 1_000_000;

/// A password hash in a supported format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hash<'a> {
    /// `$apr1$` (the default of `htpasswd`) or `$1$`.
    Md5Crypt { magic: &'static str, salt: &'a str, digest: &'a str },
    /// `$2a$`, `$2b$` or `$2y$`.
    Bcrypt,
    /// `$5$` or `$6$`.
    ShaCrypt,
    /// `{SHA}` or `{SSHA}`: the Base64 encoding of a SHA-1 digest and its salt, if any.
    Sha1(&'a str),
    /// `{PLAIN}`.
    Plain(&'a str),
}

impl<'a> Hash<'a> {
    /// `None` if the hash is malformed, of another format, or too expensive to verify.
    pub fn parse(text: &'a str) -> Option<Self> {
        if let Some(password) = text.strip_prefix("{PLAIN}") {
            return Some(Self::Plain(password));
        }
        if let Some(encoded) = text.strip_prefix("{SHA}").or(text.strip_prefix("{SSHA}")) {
            return (encoded.len() >= 28).then_some(Self::Sha1(encoded));
        }
        let fields: Vec<&str> = text.strip_prefix('$')?.splitn(5, '$').collect();
        match fields[..] {
            [id @ ("apr1" | "1"), salt, digest] if salt.len() <= 8 && digest.len() == 22 => {
                let magic = if id == "1" { "$1$" } else { "$apr1$" };
                Some(Self::Md5Crypt { magic, salt, digest })
            }
            ["2a" | "2b" | "2y", cost, rest] if cost.len() == 2 && rest.len() == 53 => {
                let is_affordable = (4..=MAX_BCRYPT_COST).contains(&cost.parse().ok()?);
                is_affordable.then_some(Self::Bcrypt)
            }
            [id @ ("5" | "6"), ref settings @ .., digest] => {
                let rounds = match settings {
                    [salt] if !salt.starts_with("rounds=") => 0,
                    [rounds, _salt] => rounds.strip_prefix("rounds=")?.parse().ok()?,
                    _ => return None,
                };
                let digest_len = if id == "5" { 43 } else { 86 };
                (rounds <= MAX_SHA_ROUNDS && digest.len() == digest_len).then_some(Self::ShaCrypt)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expensive_and_unknown_hashes_are_refused() {
        let bcrypt = |cost| format!("$2y${cost:02}${}", "a".repeat(53));
        let sha = |rounds| format!("$5$rounds={rounds}$salt${}", "a".repeat(43));
        assert_eq!(Hash::parse(&bcrypt(MAX_BCRYPT_COST)), Some(Hash::Bcrypt));
        assert_eq!(Hash::parse(&sha(MAX_SHA_ROUNDS)), Some(Hash::ShaCrypt));
        let bcrypt = bcrypt(MAX_BCRYPT_COST + 1);
        let sha = sha(MAX_SHA_ROUNDS + 1);
        for text in [&bcrypt, &sha, "", "$", "$5", "$apr1$x$", "rqXexS6ZhobKA"] {
            assert_eq!(Hash::parse(text), None, "{text}");
        }
    }
}
