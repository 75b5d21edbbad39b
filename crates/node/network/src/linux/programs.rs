//! Runs the programs that configure the kernel (`nft`, `iptables`, `firewall-cmd`), never through a shell, and writes to `/proc/sys`.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::kernel;
use crate::{Error, Result};

/// How long `iptables` may wait for its lock, and `firewall-cmd` for its daemon.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a transaction may take. All rules of a large cluster take some seconds.
const NFT_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs one `nft` transaction.
pub async fn nft(text: &str) -> Result<()> {
    let failed = |reason: String| Error::Program {
        program: "nft",
        reason,
    };
    let mut child = crate::container::nft()
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed(format!("{error}; install the package nftables")))?;
    let stdin = child.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            stdin.write_all(text.as_bytes()).await?;
        }
        std::io::Result::Ok(())
    };
    let finish = futures::future::try_join(write, child.wait_with_output());
    let ((), output) = tokio::time::timeout(NFT_TIMEOUT, finish)
        .await
        .map_err(|_| failed(format!("it did not finish within {NFT_TIMEOUT:?}")))?
        .map_err(|error| failed(error.to_string()))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(failed(stderr.lines().take(3).collect::<Vec<_>>().join(" ")))
}

pub async fn remove_table(family: &str, table: &str) -> Result<()> {
    let name = format!("{family} {table}");
    // Adding first makes the deletion of an absent table no error.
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
    command
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    match tokio::time::timeout(TIMEOUT, command.output()).await {
        Ok(Ok(output)) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Ok(Some(Outcome {
                is_success: output.status.success(),
                stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
                complaint: stderr.lines().take(3).collect::<Vec<_>>().join(" "),
            }))
        }
        Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Ok(Err(error)) => Err(failed(error.to_string())),
        Err(_) => Err(failed(format!("it did not finish within {TIMEOUT:?}"))),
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
    // A machine with IPv6 forwarding ignores router advertisements by default, and would lose its default route.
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

/// Sets a sysctl unless it already has the value, so that a read-only `/proc/sys` does no harm then.
pub fn set_sysctl(name: &str, value: &str) -> Result<()> {
    let path = format!("/proc/sys/{name}");
    if std::fs::read_to_string(&path).is_ok_and(|now| now.trim() == value) {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(|error| kernel(format!("set {name}={value}"), &error))
}
