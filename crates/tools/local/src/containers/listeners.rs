//! Finds the TCP ports that accept connections at 127.0.0.1 in this network namespace.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::IpAddr;
use std::time::Duration;

/// How often the kernel's counters of sockets are compared.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The ports are read at least at this interval, because the counters stay the same if one port
/// replaces another.
const MAX_WAIT: Duration = Duration::from_secs(2);
/// The state of a listening socket in `/proc/net/tcp`.
const LISTEN: &str = "0A";

pub(super) type Ports = BTreeSet<u16>;

pub(super) fn read() -> Ports {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(File::open)
        .into_iter()
        .flatten()
        .map(BufReader::new);
    tables.flat_map(parse).collect()
}

/// Returns the ports once they differ from `known`, or after `MAX_WAIT`.
pub(super) async fn wait_for_change(known: &Ports) -> Ports {
    let deadline = tokio::time::Instant::now() + MAX_WAIT;
    let mut last_counters = None;
    loop {
        // Compare the counters first, because reading the tables can make the kernel walk its whole
        // hash table of sockets.
        let counters = Some(counters());
        let is_due = tokio::time::Instant::now() >= deadline;
        if is_due || counters != last_counters {
            // This takes many milliseconds, and the caller's only thread carries all connections.
            let ports = tokio::task::spawn_blocking(read).await.unwrap_or_else(|_| known.clone());
            if is_due || ports != *known {
                return ports;
            }
        }
        last_counters = counters;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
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
    let sockets = table.lines().skip(1).map_while(|line| {
        let line = line.ok()?;
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (ip, port) =
            fields.get(1).filter(|_| fields.get(3) == Some(&LISTEN))?.split_once(':')?;
        Some((parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?))
    });
    let is_local = |ip: IpAddr| ip.is_unspecified() || ip == IpAddr::from([127, 0, 0, 1]);
    let local = sockets.filter(|(ip, _)| is_local(ip.to_canonical()));
    local.map(|(_, port)| port).collect()
}

/// An address is printed as hexadecimal words in native byte order.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for word in text.as_bytes().chunks(8) {
        let word = u32::from_str_radix(str::from_utf8(word).ok()?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ipv4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_that_localhost_reaches_count() {
        let hex = |ip: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(ip));
        let (local, dns, any6) = (hex([127, 0, 0, 1]), hex([127, 0, 0, 11]), "0".repeat(32));
        let table = format!(
            "sl local_address rem_address st\n0: {local}:7580 0:0 0A\n1: {dns}:0035 0:0 0A\n\
             2: 00000000:0050 0:0 0A\n3: {any6}:01BB 0:0 0A\n4: {local}:1F90 0:0 01\n"
        );
        assert_eq!(parse(table.as_bytes()), [80, 443, 30080].into());
    }
}
