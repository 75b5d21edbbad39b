//! Ends the process if its data directory is moved, deleted, unmounted or hidden by a mount.
//!
//! The process would otherwise keep writing its open files in the old directory, and create new
//! files in the new directory. That damages both directories. The process aborts, because a
//! graceful shutdown would write files too.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use kontiki_base::task::abort;
use kontiki_io::files;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::timeout;

use super::DataDir;
use crate::mounts;

/// The interval at which the directory is checked while the mount table does not change.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval while an installed service is still founding or joining its cluster. It is short,
/// so that the location of the data is recorded soon after the service has joined.
const JOIN_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl DataDir {
    /// Creates the directory, and watches it for the life of the process. `joined_file` appears in
    /// the directory once the service has joined a cluster. At that point, this also writes a file
    /// beside the service's config that records where the data is.
    pub fn watch(self, joined_file: &'static str) -> Result<()> {
        files::create_private_dir(&self.path)?;
        let opened = File::open(&self.path)
            .with_context(|| format!("cannot open {}", self.path.display()))?;
        // The watch runs on its own thread, so that it reacts at once even if the process is busy.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        #[expect(deprecated, reason = "the successor is unsafe, and a `File` owns its descriptor")]
        let table = {
            let _context = runtime.enter();
            // The kernel reports each change of the table as a priority event (`proc_mounts(5)`).
            File::open(mounts::TABLE)
                .and_then(|file| AsyncFd::with_interest(file, Interest::PRIORITY))
                .context("cannot watch the mounts")?
        };
        let watch = move || runtime.block_on(self.run(&opened, &table, joined_file));
        std::thread::Builder::new().name("data-dir".into()).spawn(watch)?;
        Ok(())
    }

    async fn run(&self, opened: &File, table: &AsyncFd<File>, joined_file: &str) {
        let mut needs_record = self.record_file.is_some();
        let mut has_warned = false;
        loop {
            if is_replaced(opened, &self.path) {
                abort(format_args!(
                    "the data directory {} was moved, deleted, unmounted or hidden by a mount while it was in use",
                    self.path.display()
                ));
            }
            if needs_record && self.path.join(joined_file).exists() {
                match mounts::current().and_then(|mounted| self.write_record(&mounted)) {
                    Ok(()) => needs_record = false,
                    Err(error) if !has_warned => {
                        tracing::warn!("cannot record the installation: {error:#}");
                        has_warned = true;
                    }
                    Err(_) => {}
                }
            }
            let is_joining = needs_record && !has_warned;
            let interval = if is_joining { JOIN_CHECK_INTERVAL } else { CHECK_INTERVAL };
            if let Ok(Ok(mut event)) = timeout(interval, table.ready(Interest::PRIORITY)).await {
                event.clear_ready();
            }
        }
    }
}

/// Whether `path` no longer leads to the opened directory. Returns `false` on an I/O error, which
/// does not show that the directory was replaced.
pub(super) fn is_replaced(opened: &File, path: &Path) -> bool {
    match fs::metadata(path) {
        Ok(now) => opened.metadata().is_ok_and(|it| (it.dev(), it.ino()) != (now.dev(), now.ino())),
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}
