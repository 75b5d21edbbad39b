//! Encodes bytes as their difference to a similar *base*. Deltas only live in memory, so the
//! encoding is free to change.
//!
//! Similar objects have long equal runs in the same order, with names, uids and times in between. A
//! general compressor has to find its place in the base again after each of those. Here both sides
//! keep track of the *aligned* position, at which the base continues if the differing bytes have
//! the same length, so most copies need neither a search nor an address.
//!
//! A delta alternates between literals and copies, and begins and ends with literals:
//!
//! - Literals are their number, followed by the bytes.
//! - A copy is twice its length if it starts at the aligned position. Otherwise it is one more,
//!   followed by its source.
//!
//! A source is a position in the base followed by the output. Numbers are LEB128.

/// The largest input, and the largest base. Positions in both together have to fit into 16 bits.
pub(super) const MAX_BYTES: usize = 30 << 10;
/// The length of the words that are looked up, and of the shortest copy.
const WORD_BYTES: usize = 8;
/// A shorter copy from elsewhere in the base may be a coincidence, so it does not move the aligned
/// position.
const ALIGNING_BYTES: usize = 16;
const SLOT_BITS: u32 = 12;

/// Bytes of the input that also occur in the base, or earlier in the input.
#[derive(Clone, Copy)]
struct Match {
    start: usize,
    source: usize,
    n_bytes: usize,
}

struct Encoder<'a> {
    input: &'a [u8],
    base: &'a [u8],
    /// The input is encoded up to here.
    done: usize,
    /// The source that corresponds to `done`.
    aligned: usize,
    out: Vec<u8>,
}

/// The delta that turns `base` into `input`; `None` if it would exceed `limit_bytes`.
pub(super) fn encode(input: &[u8], base: &[u8], limit_bytes: usize) -> Option<Vec<u8>> {
    debug_assert!(input.len() <= MAX_BYTES && base.len() <= MAX_BYTES);
    // A position at which each word occurs, by the word's hash. Overlapping words of the base are
    // left out, since matches are extended backwards.
    let mut sources = [0_u16; 1 << SLOT_BITS];
    for (idx, word) in base.as_chunks().0.iter().enumerate() {
        sources[slot(word)] = (idx * WORD_BYTES) as u16;
    }
    let mut encoder =
        Encoder { input, base, done: 0, aligned: 0, out: Vec::with_capacity(limit_bytes) };
    let mut pos = 0;
    while let Some(word) = input[pos..].first_chunk() {
        let known = &mut sources[slot(word)];
        if let Some(found) = encoder.longest_match(pos, usize::from(*known)) {
            encoder.copy(found);
            pos = encoder.done;
        } else {
            *known = (base.len() + pos) as u16;
            pos += 1;
        }
        if encoder.out.len() + pos - encoder.done > limit_bytes {
            return None;
        }
    }
    encoder.literals(input.len());
    debug_assert_eq!(decode(&encoder.out, base, input.len()), input);
    (encoder.out.len() <= limit_bytes).then_some(encoder.out)
}

/// Restores the input of `encode`, which had `size_bytes`.
pub(super) fn decode(mut delta: &[u8], base: &[u8], size_bytes: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(size_bytes);
    let mut aligned = 0;
    loop {
        let n_literals = read_number(&mut delta);
        let (literals, rest) = delta.split_at(n_literals);
        out.extend_from_slice(literals);
        aligned += n_literals;
        delta = rest;
        if delta.is_empty() {
            return out;
        }
        let head = read_number(&mut delta);
        let n_bytes = head / 2;
        let source = match head % 2 {
            0 => aligned,
            _ => read_number(&mut delta),
        };
        match source.checked_sub(base.len()) {
            Some(own) => out.extend_from_within(own..own + n_bytes),
            None => out.extend_from_slice(&base[source..source + n_bytes]),
        }
        aligned = aligned_after_copy(aligned, source, n_bytes, base);
    }
}

impl Encoder<'_> {
    /// The longer of the matches for the word at `pos`: at the aligned position, or at `source`.
    fn longest_match(&self, pos: usize, source: usize) -> Option<Match> {
        let aligned = self.match_at(pos, self.aligned + pos - self.done);
        match (aligned, self.match_at(pos, source)) {
            (Some(aligned), Some(other)) if other.n_bytes > aligned.n_bytes => Some(other),
            (aligned, other) => aligned.or(other),
        }
    }

    fn match_at(&self, pos: usize, source: usize) -> Option<Match> {
        let (text, offset) = match source.checked_sub(self.base.len()) {
            Some(own) => (&self.input[..self.done], own),
            None => (self.base, source),
        };
        let (before, after) = text.split_at_checked(offset)?;
        if after.first_chunk::<WORD_BYTES>()? != self.input[pos..].first_chunk::<WORD_BYTES>()? {
            return None;
        }
        let pending = self.input[self.done..pos].iter().rev();
        let earlier = pending.zip(before.iter().rev());
        let n_earlier = earlier.take_while(|(a, b)| a == b).count();
        Some(Match {
            start: pos - n_earlier,
            source: source - n_earlier,
            n_bytes: n_earlier + common_prefix(after, &self.input[pos..]),
        })
    }

    /// Writes the input up to `end` as literals.
    fn literals(&mut self, end: usize) {
        let literals = &self.input[self.done..end];
        write_number(&mut self.out, literals.len());
        self.out.extend_from_slice(literals);
        self.aligned += literals.len();
        self.done = end;
    }

    fn copy(&mut self, found: Match) {
        self.literals(found.start);
        if found.source == self.aligned {
            write_number(&mut self.out, 2 * found.n_bytes);
        } else {
            write_number(&mut self.out, 2 * found.n_bytes + 1);
            write_number(&mut self.out, found.source);
        }
        self.aligned = aligned_after_copy(self.aligned, found.source, found.n_bytes, self.base);
        self.done += found.n_bytes;
    }
}

fn aligned_after_copy(aligned: usize, source: usize, n_bytes: usize, base: &[u8]) -> usize {
    if source < base.len() && n_bytes >= ALIGNING_BYTES {
        source + n_bytes
    } else {
        aligned + n_bytes
    }
}

fn slot(word: &[u8; WORD_BYTES]) -> usize {
    let hash = u64::from_le_bytes(*word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash >> (u64::BITS - SLOT_BITS)) as usize
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    const STEP: usize = 16;
    let chunks = std::iter::zip(a.as_chunks::<STEP>().0, b.as_chunks::<STEP>().0);
    let n_equal = STEP * chunks.take_while(|(a, b)| a == b).count();
    let rest = std::iter::zip(&a[n_equal..], &b[n_equal..]);
    n_equal + rest.take_while(|(a, b)| a == b).count()
}

fn write_number(out: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_number(delta: &mut &[u8]) -> usize {
    let mut number = 0;
    let mut shift = 0;
    while let Some(&byte) = delta.split_off_first() {
        number |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            break;
        }
    }
    number
}

#[cfg(test)]
mod tests {
    use kontiki_base::random::{Random as _, SeededRandom};

    use super::*;

    fn text(random: &SeededRandom, n_letters: u64, size_bytes: usize) -> Vec<u8> {
        let letter = |_| random.below(n_letters) as u8;
        (0..size_bytes).map(letter).collect()
    }

    fn delta_bytes(input: &[u8], base: &[u8]) -> usize {
        let delta = encode(input, base, 2 * input.len() + 1).unwrap();
        assert_eq!(decode(&delta, base, input.len()), input);
        delta.len()
    }

    #[test]
    fn any_edits_are_restored() {
        let random = SeededRandom::new(1);
        let up_to = |max: usize| random.below(max as u64 + 1) as usize;
        for round in 0..600 {
            // A small alphabet produces many accidental matches.
            let n_letters = [1, 2, 256][round % 3];
            let base = text(&random, n_letters, up_to(2 * round));
            let mut input = base.clone();
            for _ in 0..up_to(8) {
                let start = up_to(input.len());
                let end = input.len().min(start + up_to(40));
                let new = match up_to(1) {
                    0 => text(&random, 256, up_to(40)),
                    _ => input[up_to(start)..].iter().take(60).copied().collect(),
                };
                input.splice(start..end, new);
            }
            delta_bytes(&input, &base);
        }
    }

    #[test]
    fn changed_shifted_and_repeated_bytes_cost_little() {
        let random = SeededRandom::new(2);
        let base = text(&random, 256, MAX_BYTES);
        let uid = text(&random, 256, 36);
        let mut input = base.clone();
        assert_eq!(delta_bytes(&input, &base), 5);
        input[20_000..20_036].copy_from_slice(&uid);
        assert!(delta_bytes(&input, &base) <= 36 + 9);
        input[MAX_BYTES - 36..].copy_from_slice(&uid);
        assert!(delta_bytes(&input, &base) <= 36 + 14);
        input.drain(100..103);
        assert!(delta_bytes(&input, &base) <= 36 + 20);
    }

    #[test]
    fn delta_beyond_the_limit_is_given_up() {
        let random = SeededRandom::new(3);
        let [input, base] = [1000; 2].map(|size_bytes| text(&random, 256, size_bytes));
        assert_eq!(delta_bytes(&input, &base), 1002);
        assert_eq!(encode(&input, &base, 1001), None);
        assert_eq!(encode(&input, &base, 500), None);
    }
}
