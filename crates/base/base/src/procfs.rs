//! Parses the text of files in `/proc`. Callers read the files.

use std::net::{IpAddr, SocketAddr};

/// The tables of TCP sockets. An IPv6 socket can also accept and make IPv4 connections.
pub const TCP_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The size in a line such as `MemTotal:  16384 kB` of `/proc/meminfo` or `/proc/PID/status`.
pub fn size_bytes(text: &str, field: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    let kib: u64 = value.trim().strip_suffix(" kB")?.parse().ok()?;
    kib.checked_mul(1024)
}

/// The user and system CPU time in `/proc/PID/stat`.
pub fn cpu_seconds(stat: &str) -> Option<f64> {
    /// The unit of CPU times in /proc, on every architecture that Linux reports them for.
    const TICKS_PER_SECOND: f64 = 100.0;
    // The program's name comes before these fields, in parentheses, and may contain anything.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<f64>().ok();
    Some((ticks()? + ticks()?) / TICKS_PER_SECOND)
}

/// A row of one of the [`TCP_TABLES`].
pub struct TcpSocket {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub is_listening: bool,
    /// `None` for a socket that its process has closed: it has no inode, and is listed as root's.
    pub uid: Option<u32>,
}

impl TcpSocket {
    /// Returns `None` for the table's heading.
    pub fn parse(row: &str) -> Option<Self> {
        let fields: Vec<&str> = row.split_whitespace().collect();
        let [_, local, remote, state, _, _, _, uid, _, inode, ..] = fields[..] else {
            return None;
        };
        Some(Self {
            local: socket_address(local)?,
            remote: socket_address(remote)?,
            is_listening: state == "0A",
            uid: if inode == "0" { None } else { uid.parse().ok() },
        })
    }
}

/// Parses `ADDRESS:PORT` in hexadecimal, where the address consists of 32-bit words in the
/// machine's byte order.
pub fn socket_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(&bytes[..]).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_found_by_their_whole_name() {
        let status = "VmPeak:\t   90 kB\nVmRSS:\t   42 kB\nRssAnon:\t 30 kB\nThreads:\t4\n";
        assert_eq!(size_bytes(status, "VmRSS"), Some(42 * 1024));
        for field in ["Vm", "VmHWM", "Threads"] {
            assert_eq!(size_bytes(status, field), None, "{field}");
        }
        assert_eq!(size_bytes("", "VmRSS"), None);
    }

    #[test]
    fn mapped_address_equals_its_ipv4_form() {
        let words = [[0; 4], [0; 4], [0, 0, 255, 255], [127, 0, 0, 1]];
        let text = words.map(|word| format!("{:08X}", u32::from_ne_bytes(word))).concat();
        assert_eq!(socket_address(&format!("{text}:1F40")), "127.0.0.1:8000".parse().ok());
    }
}
