//! What all processes say, in one folder that does not grow without end.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

/// Lines that are shown of each when a run fails.
const LINES: usize = 15;

/// The folder.
#[derive(Debug, Clone)]
pub struct Logs(PathBuf);

impl Logs {
    /// Makes it.
    pub fn new(parent: &Path) -> Self {
        let folder = parent.join("logs");
        std::fs::create_dir(&folder).unwrap();
        Self(folder)
    }

    /// Where a process goes on writing.
    pub fn open(&self, name: &str) -> Stdio {
        let file = File::options()
            .append(true)
            .create(true)
            .open(self.0.join(name));
        file.unwrap().into()
    }

    /// The lines of a process that contain a text.
    pub fn lines(&self, name: &str, text: &str) -> Vec<String> {
        let log = std::fs::read_to_string(self.0.join(name)).unwrap_or_default();
        let lines = log.lines().filter(|line| line.contains(text));
        lines.map(str::to_owned).collect()
    }

    fn all(&self) -> impl Iterator<Item = PathBuf> {
        let entries = std::fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.map(|entry| entry.path())
    }

    /// Forgets everything: after a time that went well nobody reads it.
    pub fn forget(&self) {
        // Whoever writes appends, and so begins anew.
        for log in self.all() {
            File::options()
                .write(true)
                .open(log)
                .unwrap()
                .set_len(0)
                .unwrap();
        }
    }

    /// Prints the end of each.
    pub fn show(&self) {
        for path in self.all() {
            let log = std::fs::read(&path).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().rev().take(LINES).collect();
            eprintln!("--- end of {}", path.display());
            lines.iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }
}
