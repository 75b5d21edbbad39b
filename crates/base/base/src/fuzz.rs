//! A small mutation fuzzer, for `tests/fuzz/` and for the unit tests of private parsers.
//!
//! All seeds are fixed. `KONTIKI_FUZZ_ROUNDS=N` sets the number of mutated inputs.

const MAX_INPUT_BYTES: usize = 8 * 1024;
/// The maximum number of mutations of one input.
const MUTATIONS: u64 = 8;
/// The maximum size of a piece in [`split`].
const MAX_PIECE_BYTES: usize = 32;

/// Tokens for fuzzing binary formats: byte values that are common as length limits or flags.
pub const BYTES: &[[u8; 1]] = &[[0], [1], [2], [4], [16], [0x7e], [0x7f], [0x80], [0xc0], [0xff]];

/// A seeded generator (splitmix64), which gives the same numbers on every machine.
struct Random(u64);

impl Random {
    fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let word = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        word ^ (word >> 31)
    }

    /// A number below `bound`, or 0 if `bound` is 0.
    fn below(&mut self, bound: usize) -> usize {
        (self.bits() % bound.max(1) as u64) as usize
    }
}

/// Returns the corpus, followed by `rounds` mutated inputs. `tokens` are fragments of the syntax,
/// which mutations insert at random positions. Neither `corpus` nor `tokens` may be empty.
pub fn inputs(
    corpus: &[impl AsRef<[u8]>],
    tokens: &[impl AsRef<[u8]>],
    rounds: u64,
) -> impl Iterator<Item = Vec<u8>> {
    let rounds = match std::env::var("KONTIKI_FUZZ_ROUNDS") {
        Ok(rounds) => rounds.parse().expect("KONTIKI_FUZZ_ROUNDS must be a number"),
        Err(_) => rounds,
    };
    let mutations = (0..rounds).map(move |seed| {
        let mut random = Random(seed);
        let mut input = corpus[random.below(corpus.len())].as_ref().to_vec();
        for _ in 0..=random.bits() % MUTATIONS {
            mutate(&mut random, &mut input, corpus, tokens);
        }
        input
    });
    corpus.iter().map(|input| input.as_ref().to_vec()).chain(mutations)
}

/// Runs `target` on all [`inputs`], and prints the input on which it panics.
pub fn run(
    corpus: &[impl AsRef<[u8]>],
    tokens: &[impl AsRef<[u8]>],
    rounds: u64,
    mut target: impl FnMut(&[u8]),
) {
    for input in inputs(corpus, tokens, rounds) {
        let input = PrintOnPanic(input);
        target(&input.0);
    }
}

struct PrintOnPanic(Vec<u8>);

impl Drop for PrintOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the failing input is b\"{}\"", self.0.escape_ascii());
        }
    }
}

/// Splits an input into non-empty pieces of random sizes, to imitate reads from a socket.
pub fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut random = Random(input.iter().map(|byte| u64::from(*byte)).sum());
    let mut pieces = Vec::new();
    while !input.is_empty() {
        let (piece, rest) = input.split_at(1 + random.below(input.len().min(MAX_PIECE_BYTES)));
        pieces.push(piece);
        input = rest;
    }
    pieces
}

fn mutate(
    random: &mut Random,
    input: &mut Vec<u8>,
    corpus: &[impl AsRef<[u8]>],
    tokens: &[impl AsRef<[u8]>],
) {
    let start = random.below(input.len() + 1);
    let end = start + random.below(input.len() - start + 1);
    match random.below(10) {
        0 if !input.is_empty() => {
            let start = random.below(input.len());
            input[start] ^= 1 << random.below(8);
        }
        1 => {
            input.drain(start..end);
        }
        2 => {
            let piece = input[start..end].repeat(1 + random.below(4));
            input.splice(start..start, piece);
        }
        3 => {
            let other = corpus[random.below(corpus.len())].as_ref();
            let from = random.below(other.len() + 1);
            input.splice(start..end, other[from..].iter().copied());
        }
        4 => {
            let byte = random.below(256) as u8;
            input.insert(start, byte);
        }
        5 => {
            let opening = ["{\"a\":", "[", "(", "- ", "!", "-"][random.below(6)];
            input.splice(start..start, opening.repeat(random.below(300)).into_bytes());
        }
        6 => {
            let number = match random.below(3) {
                0 => random.bits().to_string(),
                1 => format!("-{}", random.bits()),
                _ => "9".repeat(random.below(400)),
            };
            input.splice(start..end.min(start + 4), number.into_bytes());
        }
        _ => {
            let token = tokens[random.below(tokens.len())].as_ref();
            input.splice(start..start, token.iter().copied());
        }
    }
    input.truncate(MAX_INPUT_BYTES);
}
