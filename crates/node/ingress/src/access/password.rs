//! Verifies passwords against the hashes of `htpasswd` files.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_routes::htpasswd::Hash;
use md5::{Digest as _, Md5};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use sha_crypt::{PasswordVerifier, ShaCrypt};
use subtle::ConstantTimeEq as _;

const MD5_CRYPT_ROUNDS: usize = 1000;
const CRYPT_ALPHABET: &[u8; 64] =
    b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Checks a password against a hash, which may take a second.
pub fn verify(password: &[u8], hash: &str) -> bool {
    match Hash::parse(hash) {
        None => false,
        Some(Hash::Plain(expected)) => password.ct_eq(expected.as_bytes()).into(),
        Some(Hash::Bcrypt) => bcrypt::verify(password, hash).unwrap_or(false),
        Some(Hash::ShaCrypt) => {
            PasswordVerifier::<str>::verify_password(&ShaCrypt::default(), password, hash).is_ok()
        }
        Some(Hash::Sha1(encoded)) => {
            let decoded = STANDARD.decode(encoded).unwrap_or_default();
            decoded.split_at_checked(SHA1_OUTPUT_LEN).is_some_and(|(expected, salt)| {
                let actual = digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat());
                actual.as_ref().ct_eq(expected).into()
            })
        }
        Some(Hash::Md5Crypt { magic, salt, digest }) => {
            let actual = md5_crypt(password, magic.as_bytes(), salt.as_bytes());
            encode(&actual).ct_eq(digest.as_bytes()).into()
        }
    }
}

/// FreeBSD's MD5-based `crypt`. Apache's variant differs only in `magic`, and no maintained crate
/// implements it.
fn md5_crypt(password: &[u8], magic: &[u8], salt: &[u8]) -> [u8; 16] {
    let md5 = |input: &[u8]| -> [u8; 16] { Md5::digest(input).into() };
    let alternate = md5(&[password, salt, password].concat());
    let mut input = [password, magic, salt].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut length_bits = password.len();
    while length_bits > 0 {
        input.push(if length_bits & 1 == 1 { 0 } else { password[0] });
        length_bits >>= 1;
    }
    (0..MD5_CRYPT_ROUNDS).fold(md5(&input), |previous, round| {
        let (first, last) =
            if round % 2 == 1 { (password, &previous[..]) } else { (&previous[..], password) };
        let salt = if round % 3 == 0 { &[] } else { salt };
        let middle = if round % 7 == 0 { &[] } else { password };
        md5(&[first, salt, middle, last].concat())
    })
}

/// The encoding of MD5-crypt: shuffled groups of bytes, each in base 64 with the lowest digit
/// first.
fn encode(digest: &[u8; 16]) -> Vec<u8> {
    let groups: [&[usize]; 6] =
        [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let digits = groups.into_iter().flat_map(|group| {
        let number = group.iter().fold(0, |number, idx| (number << 8) | usize::from(digest[*idx]));
        (0..=group.len()).map(move |place| CRYPT_ALPHABET[(number >> (6 * place)) & 63])
    });
    digits.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes were made with OpenSSL and libxcrypt.
    #[test]
    fn usual_hashes_accept_only_their_password() {
        for hash in [
            "$apr1$/XGvbJyp$VA98io4ztiKXZr1pNQUSF1",
            "$1$oLzaFjp3$XcV2ZKD0hUIIlQ25wBlXW/",
            "$5$pPliEX4UOdq24GB7$Hp1vZQvE6TXHYdNVhRBbNg/5uxT.Aetl0ZZQ/11thf9",
            "$6$m1nmV88t9NT2Tlle$xKQzIn4NP741kVFM4qUBS1qqJfYSGuVM3JtTSLI31rhFEPe.PUkqaZ7dSVPAaLjSMvR5LAtntw5iJsEnQ4OU51",
            "$5$rounds=1000$abc$dDlWq6TtY46zjfnfLWA2bhsB2xG3it/eF8QkiJOvHA2",
            "$2y$04$abcdefghijklmnopqrstuuU2kJmzx3A6QXkVzQMqPM1g25OBFIcSS",
            "{SHA}LYI767zUkgGivZhyq7rg8/jIIVo=",
            "{SSHA}t/z4Ju4Oy0bwzUoIGK7OULTh2UhzYWx0",
            "{PLAIN}a rather long secret",
        ] {
            assert!(verify(b"a rather long secret", hash), "{hash}");
            assert!(!verify(b"a rather long secreT", hash), "{hash}");
            assert!(!verify(b"", hash), "{hash}");
            assert!(!verify(hash.as_bytes(), hash), "{hash}");
        }
    }
}
