//! Runs Git in the directory of a project.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

/// Returns the output of a Git command, or `None` if the command fails or Git is not installed.
pub async fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.arg("--no-optional-locks").args(arguments).current_dir(directory);
    let output = command.stdin(Stdio::null()).output().await.ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}
