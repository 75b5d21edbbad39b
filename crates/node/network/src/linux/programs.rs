//! Runs the programs that configure the kernel (`nft`, `iptables`), never through a shell, and writes to `/proc/sys`.

use std::process::Stdio;

use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::kernel;
use crate::{Error, Result};

/// Runs one `nft` transaction.
pub async fn nft(text: &str) -> Result<()> {
    let failed = |reason: String| Error::Program {
        program: "nft",
        reason,
    };
    let mut child = Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed(format!("{error}; install the package nftables")))?;
    if let Some(mut stdin) = child.stdin.take() {
        let written = stdin.write_all(text.as_bytes()).await;
        written.map_err(|error| failed(error.to_string()))?;
    }
    let output = child
        .wait_with_output()
        .await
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

/// Runs `iptables` or `ip6tables`, and returns whether it succeeded.
pub async fn tables(program: &'static str, arguments: &[&str]) -> Result<bool> {
    let status = Command::new(program)
        .arg("-w")
        .args(arguments)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .status()
        .await;
    match status {
        Ok(status) => Ok(status.success()),
        Err(error) => Err(Error::Program {
            program,
            reason: error.to_string(),
        }),
    }
}

/// The output of `iptables -S` or `ip6tables -S`.
pub async fn listed(program: &'static str) -> Result<String> {
    let output = Command::new(program)
        .args(["-w", "-S"])
        .kill_on_drop(true)
        .output()
        .await;
    let output = output.map_err(|error| Error::Program {
        program,
        reason: error.to_string(),
    })?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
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
