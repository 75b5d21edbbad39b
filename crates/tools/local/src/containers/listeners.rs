//! Finds the TCP ports that accept connections at 127.0.0.1 in this network namespace.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::time::Duration;

use kontiki_base::procfs::{TCP_TABLES, TcpSocket};
use kontiki_base::retry::Policy;

/// How often the kernel's counters of sockets are compared.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The ports are read at least at this interval, because the counters stay the same if one port
/// replaces another.
const MAX_WAIT: Duration = Duration::from_secs(2);

pub(super) type Ports = BTreeSet<u16>;

pub(super) fn read() -> Ports {
    TCP_TABLES.map(File::open).into_iter().flatten().map(BufReader::new).flat_map(parse).collect()
}

/// Returns the ports once they differ from `known`, or after `MAX_WAIT`.
pub(super) async fn wait_for_change(known: &Ports) -> Ports {
    let mut last_counters = None;
    let mut attempts = Policy::within(MAX_WAIT, POLL_INTERVAL).start();
    while attempts.next().await {
        // Compare the counters first, because reading the tables can make the kernel walk its whole
        // hash table of sockets.
        let counters = Some(counters());
        if counters != last_counters {
            let ports = read_or(known).await;
            if ports != *known {
                return ports;
            }
        }
        last_counters = counters;
    }
    read_or(known).await
}

/// Reads the ports on another thread. Reading takes many milliseconds, and the caller's only thread
/// carries all connections.
async fn read_or(fallback: &Ports) -> Ports {
    tokio::task::spawn_blocking(read).await.unwrap_or_else(|_| fallback.clone())
}

/// The numbers of TCP sockets in use, for IPv4 and IPv6.
fn counters() -> [Option<String>; 2] {
    ["/proc/net/sockstat", "/proc/net/sockstat6"].map(|path| {
        let text = std::fs::read_to_string(path).ok()?;
        let line = text.lines().find(|line| line.starts_with("TCP"))?;
        line.split_whitespace().nth(2).map(String::from)
    })
}

/// Listening sockets come first in a table, so the rest is not read.
fn parse(table: impl BufRead) -> Ports {
    let is_local = |ip: IpAddr| ip.is_unspecified() || ip == IpAddr::from([127, 0, 0, 1]);
    table
        .lines()
        .skip(1)
        .map_while(|row| TcpSocket::parse(&row.ok()?).filter(|socket| socket.is_listening))
        .filter(|socket| is_local(socket.local.ip()))
        .map(|socket| socket.local.port())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_that_localhost_reaches_count() {
        let hex = |ip: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(ip));
        let local = hex([127, 0, 0, 1]);
        let dns = hex([127, 0, 0, 11]);
        let any6 = "0".repeat(32);
        let rows = [
            format!("0: {local}:7580 00000000:0000 0A"),
            format!("1: {dns}:0035 00000000:0000 0A"),
            "2: 00000000:0050 00000000:0000 0A".to_owned(),
            format!("3: {any6}:01BB {any6}:0000 0A"),
            format!("4: {local}:1F90 {local}:7580 01"),
        ];
        let rows = rows.map(|row| format!("{row} 0:0 0:0 0 1000 0 4711\n")).concat();
        let table = format!("sl local_address rem_address st\n{rows}");
        assert_eq!(parse(table.as_bytes()), [80, 443, 30080].into());
    }
}
