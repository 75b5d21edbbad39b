//! A small mutation fuzzer. It mutates inputs from a corpus, runs a target on them, and saves a
//! failing input to a file.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use tokio::runtime::{Builder, Runtime};

/// A target's result for one input. The error describes the violated property.
pub type Verdict = Result<(), String>;

const MAX_INPUT_BYTES: usize = 8 * 1024;
/// Most mutations applied to one input.
const MUTATIONS: u64 = 8;

/// A quarter of the stack size of the server's threads.
const SMALL_STACK_BYTES: usize = 512 * 1024;

/// Syntax fragments that mutations insert at random positions.
const TOKENS: &[&str] = &[
    "{",
    "}",
    "[",
    "]",
    "\"",
    ":",
    ",",
    "\\",
    "\\u0000",
    "\\ud800",
    "null",
    "true",
    "-0",
    "1e999",
    "-1",
    "9223372036854775808",
    "18446744073709551616",
    "0.1",
    "NaN",
    "\0",
    "\u{202e}",
    "\u{feff}",
    "é",
    "\r\n",
    "&a ",
    "*a",
    "!!binary ",
    "<<: ",
    "---\n",
    "? ",
    "| ",
    "- ",
    "#",
    "$patch",
    "$retainKeys",
    "delete",
    "replace",
    "$setElementOrder/containers",
    "$deleteFromPrimitiveList/finalizers",
    "metadata",
    "managedFields",
    "f:",
    "k:{",
    "v:",
    "i:",
    ".",
    "/",
    "~1",
    "~0",
    "-",
    "=",
    "!=",
    "==",
    "in (",
    "notin",
    ")",
    "!",
    ">",
    "*",
    "*/",
    "@every ",
    "Ki",
    "E",
    "e",
    "m",
    "n",
    "Z",
    "+24:00",
    "T",
    "k8s\0",
    "\u{8}\u{1}",
    "size(",
    ".all(",
    "?",
    "||",
    "&&",
    "@",
];

/// A seeded generator (splitmix64), which gives the same numbers on every machine.
pub struct Random(u64);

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

/// Runs `target` on the corpus `name`, then on `rounds` mutated inputs.
pub fn fuzz(name: &str, rounds: u64, target: impl Fn(&[u8]) -> Verdict) {
    if let Ok(path) = std::env::var("KONTIKI_FUZZ_INPUT") {
        let input = fs::read(&path).unwrap();
        return run_target(&target, &input).unwrap_or_else(|reason| panic!("{path}: {reason}"));
    }
    let rounds = match std::env::var("KONTIKI_FUZZ_ROUNDS") {
        Ok(rounds) => rounds.parse().unwrap(),
        Err(_) => rounds,
    };
    let corpus = corpus(name);
    for input in &corpus {
        try_input(name, &target, input);
    }
    for seed in 0..rounds {
        let mut random = Random(seed);
        let mut input = corpus[random.below(corpus.len())].clone();
        for _ in 0..=random.bits() % MUTATIONS {
            mutate(&mut random, &mut input, &corpus);
        }
        try_input(name, &target, &input);
    }
    let _ = fs::remove_file(input_file(name));
}

/// Reads an input as a program for a target that needs long sequences. Each three bytes are one
/// step: its kind, an argument, and a power of two (the low four bits) that says how often it is
/// repeated.
pub fn steps(input: &[u8]) -> impl Iterator<Item = (u8, u8)> {
    (input.chunks_exact(3))
        .flat_map(|step| std::iter::repeat_n((step[0], step[1]), 1 << (step[2] % 16)))
}

/// Runs a test on a thread with a small stack, where a recursion over the input overflows early.
/// The runtime's clock is paused.
pub fn on_small_stack(test: impl FnOnce(&Runtime) + Send + 'static) {
    let run = || {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        test(&runtime.unwrap());
    };
    let thread = std::thread::Builder::new().stack_size(SMALL_STACK_BYTES);
    if let Err(panic) = thread.spawn(run).unwrap().join() {
        std::panic::resume_unwind(panic);
    }
}

/// The file that holds the current input. Every input is written, so a tmpfs is preferred.
fn input_file(name: &str) -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let dir = if memory.is_dir() { memory } else { std::env::temp_dir() };
    dir.join(format!("kontiki-fuzz-{name}"))
}

fn try_input(name: &str, target: &impl Fn(&[u8]) -> Verdict, input: &[u8]) {
    // Save the input first, because a stack overflow aborts the process.
    let path = input_file(name);
    fs::write(&path, input).unwrap();
    if let Err(reason) = run_target(target, input) {
        let excerpt = String::from_utf8_lossy(&input[..input.len().min(2000)]);
        panic!("{name}: {reason}\ninput, also in {}:\n{excerpt}", path.display());
    }
}

/// Runs the target, and turns a panic into an error.
fn run_target(target: &impl Fn(&[u8]) -> Verdict, input: &[u8]) -> Verdict {
    let result = catch_unwind(AssertUnwindSafe(|| target(input)));
    result.unwrap_or_else(|_| Err("it panicked".to_owned()))
}

/// Reads the lines of `corpus/NAME.txt`, or the files in `corpus/NAME`, sorted so that seeds are
/// reproducible.
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus");
    let lines = dir.join(format!("{name}.txt"));
    if let Ok(text) = fs::read_to_string(&lines) {
        return text.lines().map(|line| line.as_bytes().to_vec()).collect();
    }
    let mut paths: Vec<PathBuf> =
        fs::read_dir(dir.join(name)).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

fn mutate(random: &mut Random, input: &mut Vec<u8>, corpus: &[Vec<u8>]) {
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
            let other = &corpus[random.below(corpus.len())];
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
            let token = TOKENS[random.below(TOKENS.len())];
            input.splice(start..start, token.bytes());
        }
    }
    input.truncate(MAX_INPUT_BYTES);
}

#[test]
fn planted_bug_is_found_and_its_input_saved() {
    let planted = |input: &[u8]| match std::str::from_utf8(input) {
        Ok(text) if text.contains("Ki") && text.contains("@every") => Err("planted".to_owned()),
        _ => Ok(()),
    };
    let found = catch_unwind(|| fuzz("planted", 100_000, planted)).unwrap_err();
    let message = found.downcast_ref::<String>().unwrap();
    assert!(message.starts_with("planted: planted"), "{message}");
    let path = input_file("planted");
    let input = fs::read(&path).unwrap();
    let _ = fs::remove_file(path);
    assert!(planted(&input).is_err());
}
