//! Lets a new binary check the process's command line and config while the process keeps serving.
//! Most binaries that cannot start are found this way, without any interruption.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use crate::error::{Error, cannot};
use crate::launch::Role;

const TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(10);
/// How much of the end of the output is searched for the error message.
const TAIL_BYTES: u64 = 2048;

pub(super) fn run(binary: &Path) -> Result<(), Error> {
    let output = tempfile::tempfile().map_err(cannot("write to", &std::env::temp_dir()))?;
    let stderr = output.try_clone().map_err(cannot("run", binary))?;
    let mut command = Role::Rehearsal.command(binary);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr);
    let mut child = command.spawn().map_err(|error| {
        Error::Rehearsal(match error.kind() {
            ErrorKind::PermissionDenied => {
                format!("{error}. Check that the data directory is not mounted with noexec.")
            }
            ErrorKind::NotFound => {
                "the machine lacks the dynamic loader that the binary needs".to_owned()
            }
            _ => error.to_string(),
        })
    })?;
    for _ in 0..TIMEOUT.as_millis() / POLL.as_millis() {
        match child.try_wait().map_err(cannot("run", binary))? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => {
                return Err(Error::Rehearsal(format!("{} ({status})", last_line(&output))));
            }
            None => std::thread::sleep(POLL),
        }
    }
    let _ = child.kill().and_then(|()| child.wait());
    Err(Error::Rehearsal(format!(
        "the binary did not check its config within {} s",
        TIMEOUT.as_secs()
    )))
}

fn last_line(output: &File) -> String {
    let length = output.metadata().map_or(0, |it| it.len());
    let mut tail = [0; TAIL_BYTES as usize];
    let n_bytes = output.read_at(&mut tail, length.saturating_sub(TAIL_BYTES)).unwrap_or(0);
    let text = String::from_utf8_lossy(&tail[..n_bytes]);
    text.trim().lines().last().unwrap_or("no message").to_owned()
}
