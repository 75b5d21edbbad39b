//! Skews a replica's wall clock while it runs, through the preloaded library `clock.c`.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_tests::run_checked;

pub struct Clock {
    library: PathBuf,
    path: PathBuf,
    file: File,
}

/// Compiles the preload library.
pub fn compile(dir: &Path) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/chaos/clock.c");
    let library = dir.join("clock.so");
    let mut compiler = Command::new("cc");
    compiler.args(["-O2", "-Wall", "-Werror", "-shared", "-fPIC", "-o"]);
    run_checked(compiler.arg(&library).arg(source));
    library
}

impl Clock {
    /// Creates a clock without skew, whose offset is stored in `path`.
    pub fn new(library: &Path, path: PathBuf) -> Self {
        let clock = Self { library: library.to_owned(), file: File::create(&path).unwrap(), path };
        clock.set(0);
        clock
    }

    /// Sets the offset from real time.
    pub fn set(&self, seconds: i64) {
        // Write in place and never truncate: the replica has the file mapped.
        self.file.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
    }

    /// Makes `command` use this clock.
    pub fn apply_to(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library).env("KONTIKI_CHAOS_CLOCK", &self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preloaded_program_sees_the_skewed_clock() {
        let dir = tempfile::tempdir().unwrap();
        let library = compile(dir.path());
        let clock = Clock::new(&library, dir.path().join("clock"));
        let mut program = Command::new("date");
        clock.apply_to(program.arg("+%Y"));
        let mut year = || {
            let output = program.output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            text.trim().parse::<i64>().unwrap()
        };
        let now = year();
        clock.set(-20 * 366 * 24 * 3600);
        assert!((now - 21..=now - 20).contains(&year()));
        clock.set(0);
        assert!((now..=now + 1).contains(&year()));
    }
}
