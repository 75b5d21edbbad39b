//! Join tokens: `K1.DIGEST.ID.SECRET`, with the version of the format, the SHA-256 of the API
//! authority's certificate, and the token's id and secret.

use anyhow::{Result, bail};
use kontiki_base::random::{Random as _, SystemRandom};

const VERSION: &str = "K1";
const DIGEST_CHARS: usize = 64;
const ID_CHARS: usize = 6;
/// 128 bits.
const SECRET_CHARS: usize = 32;

/// A parsed join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// SHA-256 of the API authority's certificate, in hex.
    pub ca_digest: String,
    /// Public: it names the token in lists and logs.
    pub id: String,
    pub secret: String,
}

impl Token {
    /// A random token that pins this authority.
    pub fn generate(ca_digest: String) -> Self {
        Self { ca_digest, id: random_hex(ID_CHARS / 2), secret: random_hex(SECRET_CHARS / 2) }
    }

    pub fn parse(text: &str) -> Result<Self> {
        let parts: Vec<&str> = text.trim_start_matches('\u{feff}').trim().split('.').collect();
        let hex = |part: &str, length| {
            part.len() == length && part.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        match parts.as_slice() {
            [VERSION, digest, id, secret]
                if hex(digest, DIGEST_CHARS) && hex(id, ID_CHARS) && hex(secret, SECRET_CHARS) =>
            {
                Ok(Self {
                    ca_digest: digest.to_string(),
                    id: id.to_string(),
                    secret: secret.to_string(),
                })
            }
            _ => {
                bail!("invalid join token. Copy the first line that `kontiki token create` prints.")
            }
        }
    }
}

impl std::fmt::Display for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let digest = &self.ca_digest;
        let id = &self.id;
        let secret = &self.secret;
        write!(f, "{VERSION}.{digest}.{id}.{secret}")
    }
}

/// Returns `n_bytes` random bytes in hexadecimal.
pub fn random_hex(n_bytes: usize) -> String {
    let bytes: Vec<u8> = std::iter::repeat_with(|| SystemRandom.bits().to_be_bytes())
        .flatten()
        .take(n_bytes)
        .collect();
    hex::encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_round_trips_and_malformed_ones_are_rejected() {
        let token = Token::generate("ab".repeat(32));
        assert_eq!(Token::parse(&token.to_string()).unwrap(), token);
        assert_ne!(token, Token::generate("ab".repeat(32)));
        let text = token.to_string();
        for bad in ["", "K1", "K2.a.b.c", &text[1..], &text[..text.len() - 1], &format!("{text}0")]
        {
            assert!(Token::parse(bad).is_err(), "{bad}");
        }
    }
}
