//! Rotates containerd's log, and searches it for the crashes and warnings of the most recently
//! started containerd process.
//!
//! Log lines can include text from users, such as the name of an image. That text must not match a
//! pattern here. containerd escapes quotes and newlines in such text, so each pattern either
//! contains a quote or is matched at the start of a line.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

const MAX_LOG_BYTES: u64 = 10 << 20;
/// How much of the end of the log is searched. A crash can print the stacks of all goroutines.
const TAIL_BYTES: u64 = 4 << 20;

#[derive(Debug)]
pub(crate) struct Log {
    path: PathBuf,
    /// Where the output of the latest process begins.
    offset: AtomicU64,
}

impl Log {
    pub fn new(path: PathBuf) -> Self {
        Self { offset: path.metadata().map_or(0, |it| it.len()).into(), path }
    }

    pub fn open_for_new_process(&self) -> io::Result<File> {
        self.rotate();
        let file = File::options().append(true).create(true).mode(0o600).open(&self.path)?;
        self.offset.store(file.metadata()?.len(), Ordering::Relaxed);
        Ok(file)
    }

    /// Rotates the log if it is too large. The file is copied and truncated instead of renamed,
    /// because containerd cannot reopen its log.
    pub fn rotate(&self) {
        if self.path.metadata().is_ok_and(|it| it.len() > MAX_LOG_BYTES) {
            // If the copy fails, for example on a full disk, the log is still truncated and the old
            // lines are lost.
            let _ = fs::copy(&self.path, self.path.with_added_extension("1"));
            match File::create(&self.path) {
                Ok(_) => self.offset.store(0, Ordering::Relaxed),
                Err(error) => tracing::warn!(%error, "failed to rotate the log of containerd"),
            }
        }
    }

    /// What the latest process has logged; empty if there is no log.
    pub fn latest(&self) -> Output {
        let read = || -> io::Result<Vec<u8>> {
            let mut file = File::open(&self.path)?;
            let mut tail = Vec::new();
            let start = file.metadata()?.len().saturating_sub(TAIL_BYTES);
            file.seek(SeekFrom::Start(start.max(self.offset.load(Ordering::Relaxed))))?;
            file.take(TAIL_BYTES).read_to_end(&mut tail)?;
            Ok(tail)
        };
        Output(String::from_utf8_lossy(&read().unwrap_or_default()).into_owned())
    }
}

pub(crate) struct Output(String);

impl Output {
    /// Why the process has exited.
    pub fn exit_reason(&self) -> &str {
        let line = self.crash().next().or_else(|| self.0.trim().lines().last());
        line.unwrap_or("containerd exited without a message")
    }

    /// Whether the process exited because its databases are damaged. That is the case if it crashed
    /// in the database library, or found two containers with the same name.
    pub fn shows_damaged_store(&self) -> bool {
        let is_callee = |line: &&str| {
            ["\t", "panic(", "runtime.", "bytes.", "internal/"]
                .iter()
                .any(|it| line.starts_with(it))
        };
        let stack = self.crash().skip_while(|line| !line.starts_with("goroutine ")).skip(1);
        let function = stack.take_while(|line| !line.is_empty()).find(|line| !is_callee(line));
        let duplicate =
            r#"msg="Failed to run CRI service" error="failed to recover state: failed to reserve"#;
        function.is_some_and(|it| it.starts_with("go.etcd.io/bbolt")) || self.0.contains(duplicate)
    }

    /// The keys of the config that containerd does not know.
    pub fn ignored_keys(&self) -> Vec<&str> {
        let lines = self.0.lines().filter(|it| it.contains(r#"msg="Ignoring unknown key in TOML"#));
        lines
            .filter_map(|line| {
                let value = line.split_once(" key=")?.1;
                match value.strip_prefix('"') {
                    Some(quoted) => quoted.split('"').next(),
                    None => value.split(' ').next(),
                }
            })
            .collect()
    }

    /// The lines of a panic or an invalid memory access.
    fn crash(&self) -> impl Iterator<Item = &str> {
        self.0.lines().skip_while(|it| !it.starts_with("panic: ") && *it != "fatal error: fault")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_in_the_database_library_counts_as_damage() {
        let library = "go.etcd.io/bbolt.(*Tx).page(0x1)\n\ttx.go:1";
        let own = "main.run()\n\ta.go:1";
        let crash = |cause: &str, first: &str, second: &str| {
            format!(
                "{cause}\n\ngoroutine 7 [running]:\nruntime.throw()\n\tb.go:1\n{first}\n{second}\n"
            )
        };
        let damaged = crash("panic: bad page", library, own);
        assert_eq!(Output(damaged.clone()).exit_reason(), "panic: bad page");
        for (text, is_damage) in [
            (format!("level=error msg={damaged:?}"), false),
            (damaged, true),
            (crash("fatal error: fault", library, own), true),
            (crash("fatal error: out of memory", library, own), false),
            (crash("panic: nil map", own, library), false),
            ("containerd: write meta.db: no space left on device".to_owned(), false),
        ] {
            assert_eq!(Output(text.clone()).shows_damaged_store(), is_damage, "{text}");
        }
    }
}
