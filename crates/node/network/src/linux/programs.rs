//! Runs the programs that configure the kernel (`nft`, `iptables`, `firewall-cmd`), never through a
//! shell, and writes to `/proc/sys`.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};

use super::kernel;
use crate::{Error, Result};

/// How long a program may run. `iptables` may wait for its lock, and `firewall-cmd` for its daemon.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of characters of `nft`'s error message that are kept. The message quotes the whole
/// command, which may have megabytes.
const MAX_COMPLAINT_CHARS: usize = 500;

/// Runs one `nft` transaction.
pub async fn nft(text: &str) -> Result<()> {
    run_nft(&["-f", "-"], text).await
}

/// Has the kernel check an `nft` transaction without applying it.
pub async fn check_nft(text: &str) -> Result<()> {
    run_nft(&["--check", "-f", "-"], text).await
}

async fn run_nft(arguments: &[&str], text: &str) -> Result<()> {
    let failed = |reason: String| Error::Program { program: "nft", reason };
    let child = crate::container::nft()
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed(format!("{error}. Install the package nftables.")))?;
    let output = communicate(child, text.as_bytes(), TIMEOUT)
        .await
        .map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let complaint = stderr.lines().take(2).collect::<Vec<_>>().join(" ");
    Err(failed(complaint.chars().take(MAX_COMPLAINT_CHARS).collect()))
}

/// Writes a child's input while it collects its output, so that neither pipe can block the other. A
/// child that was spawned with `kill_on_drop` is killed after `limit`.
pub async fn communicate(mut child: Child, input: &[u8], limit: Duration) -> io::Result<Output> {
    let stdin = child.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // If the child does not read its input, its exit status reports the problem.
            let _ = stdin.write_all(input).await;
        }
    };
    let both = async { tokio::join!(write, child.wait_with_output()).1 };
    tokio::time::timeout(limit, both).await.map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            format!("the program did not finish within {limit:?}"),
        )
    })?
}

pub async fn remove_table(family: &str, table: &str) -> Result<()> {
    let name = format!("{family} {table}");
    // The table is added first, so that deleting it succeeds even if it was absent.
    nft(&format!("add table {name}\ndelete table {name}\n")).await
}

/// The result of a program that has run to its end.
pub struct Outcome {
    pub is_success: bool,
    pub stdout: String,
    /// The first lines of its standard error.
    pub complaint: String,
}

/// Runs a program. Returns `None` if it is not installed.
pub async fn run(program: &'static str, arguments: &[&str]) -> Result<Option<Outcome>> {
    let failed = |reason: String| Error::Program { program, reason };
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(TIMEOUT, command.output()).await {
        Ok(Ok(output)) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Ok(Some(Outcome {
                is_success: output.status.success(),
                stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
                complaint: stderr.lines().take(3).collect::<Vec<_>>().join(" "),
            }))
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed(format!("the program did not finish within {TIMEOUT:?}"))),
    }
}

/// Runs a program that has to succeed, and returns its output.
pub async fn require(program: &'static str, arguments: &[&str]) -> Result<String> {
    let complaint = match run(program, arguments).await? {
        Some(outcome) if outcome.is_success => return Ok(outcome.stdout),
        Some(outcome) => outcome.complaint,
        None => "the program is not installed".to_owned(),
    };
    let reason = format!("{}: {complaint}", arguments.join(" "));
    Err(Error::Program { program, reason })
}

/// Enables IPv6 forwarding.
pub fn forward_ipv6() -> Result<()> {
    let all = "net/ipv6/conf/all/forwarding";
    if std::fs::read_to_string(format!("/proc/sys/{all}")).is_ok_and(|now| now.trim() == "1") {
        return Ok(());
    }
    // A machine with IPv6 forwarding ignores router advertisements by default, and would lose its
    // default route.
    let links = std::fs::read_dir("/proc/sys/net/ipv6/conf");
    for link in links.into_iter().flatten().flatten() {
        let file = link.path().join("accept_ra");
        if std::fs::read_to_string(&file).is_ok_and(|now| now.trim() == "1") {
            let name = file.display().to_string();
            std::fs::write(&file, "2").map_err(|error| kernel(format!("set {name}=2"), &error))?;
        }
    }
    set_sysctl(all, "1")
}

/// Sets a sysctl unless it already has the value, so that a read-only `/proc/sys` is no error in
/// that case.
pub fn set_sysctl(name: &str, value: &str) -> Result<()> {
    let path = format!("/proc/sys/{name}");
    if std::fs::read_to_string(&path).is_ok_and(|now| now.trim() == value) {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(|error| kernel(format!("set {name}={value}"), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn feed(program: &str, argument: &str, limit: Duration) -> io::Result<Output> {
        let child = Command::new(program)
            .arg(argument)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        communicate(child, &vec![0; 1 << 20], limit).await
    }

    #[tokio::test]
    async fn child_that_does_not_read_its_input_times_out() {
        let outcome = feed("sleep", "600", Duration::from_millis(10)).await;
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn child_may_write_before_it_has_read_everything() {
        let output = feed("cat", "-", TIMEOUT).await.unwrap();
        assert_eq!(output.stdout.len(), 1 << 20);
    }
}
