//! The log files of all processes in a run.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// Lines printed from the end of each log when a run fails.
const LINES: usize = 15;

/// The log directory.
#[derive(Debug, Clone)]
pub struct Logs(PathBuf);

impl Logs {
    pub fn new(parent: &Path) -> Self {
        let dir = parent.join("logs");
        std::fs::create_dir(&dir).unwrap();
        Self(dir)
    }

    /// Opens the log of a process for appending.
    pub fn open(&self, name: &str) -> Stdio {
        let file = File::options().append(true).create(true).open(self.0.join(name));
        file.unwrap().into()
    }

    /// The lines of a log that contain `text`.
    pub fn lines(&self, name: &str, text: &str) -> Vec<String> {
        let log = std::fs::read_to_string(self.0.join(name)).unwrap_or_default();
        let lines = log.lines().filter(|line| line.contains(text));
        lines.map(str::to_owned).collect()
    }

    fn all(&self) -> impl Iterator<Item = PathBuf> {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.map(|entry| entry.path())
    }

    /// Empties all logs. Called after a successful round, so that a long run does not fill the
    /// disk.
    pub fn truncate(&self) {
        // The processes append, so they continue at the start of the emptied file.
        for log in self.all() {
            File::options().write(true).open(log).unwrap().set_len(0).unwrap();
        }
    }

    /// Moves the logs out of the run's directory, which is about to be removed.
    pub fn keep(&self) {
        let kept = std::env::temp_dir().join(format!("kontiki-logs-{}", std::process::id()));
        match std::fs::rename(&self.0, &kept) {
            Ok(()) => eprintln!("the whole logs are in {}", kept.display()),
            Err(error) => eprintln!("failed to move the logs to {}: {error}", kept.display()),
        }
    }

    pub fn print_tails(&self) {
        for path in self.all() {
            let log = std::fs::read(&path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().rev().take(LINES).collect();
            eprintln!("--- end of {}", path.display());
            lines.iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }
}
