//! Names for objects with `metadata.generateName`.

use kontiki_base::random::Random;

/// Upstream's characters for generated names: no vowels, so that no words appear, and no
/// look-alikes.
pub const NAME_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
const SUFFIX_LENGTH: usize = 5;
/// The prefix is truncated so that the name is a valid DNS label.
const MAX_PREFIX_BYTES: usize = 63 - SUFFIX_LENGTH;

/// Appends a random suffix to `prefix`.
pub fn generate_name(prefix: &str, random: &dyn Random) -> String {
    let prefix = &prefix[..prefix.floor_char_boundary(MAX_PREFIX_BYTES)];
    let suffix = (0..SUFFIX_LENGTH)
        .map(|_| char::from(NAME_ALPHABET[random.below(NAME_ALPHABET.len() as u64) as usize]));
    prefix.chars().chain(suffix).collect()
}
