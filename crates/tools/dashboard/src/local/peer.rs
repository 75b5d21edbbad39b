//! Finds the user who owns the other end of a loopback connection, in the kernel's tables of
//! sockets.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

/// Both tables are searched, because an IPv6 socket can connect to an IPv4 address.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// The kernel may skip a row while other sockets come and go, and a socket without an owner is
/// taken for a browser outside this kernel.
const SEARCHES: usize = 10;

/// The user id of the socket that is connected from `peer` to `listener`.
pub fn owner(peer: SocketAddr, listener: SocketAddr) -> Option<u32> {
    (0..SEARCHES).find_map(|_| search(peer, listener))
}

fn search(peer: SocketAddr, listener: SocketAddr) -> Option<u32> {
    let tables = TABLES.iter().filter_map(|path| File::open(path).ok());
    let mut rows = tables.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    rows.find_map(|row| {
        let fields: Vec<&str> = row.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, uid, _, inode, ..] = fields[..] else {
            return None;
        };
        // A socket that its process has closed has no inode, and is listed as root's.
        let is_match = inode != "0" && address(local)? == peer && address(remote)? == listener;
        is_match.then(|| uid.parse().ok())?
    })
}

/// Parses `ADDRESS:PORT` in hexadecimal, where the address consists of 32-bit words in the
/// machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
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
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn owner_of_a_connection_is_found() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let listening = listener.local_addr().unwrap();
        let client = TcpStream::connect(listening).unwrap();
        let own_uid = std::fs::metadata("/proc/self").unwrap().uid();
        assert_eq!(owner(client.local_addr().unwrap(), listening), Some(own_uid));
        assert_eq!(owner(listening, listening), None);
    }

    #[test]
    fn mapped_address_equals_its_ipv4_form() {
        let words = [[0; 4], [0; 4], [0, 0, 255, 255], [127, 0, 0, 1]];
        let text = words.map(|word| format!("{:08X}", u32::from_ne_bytes(word))).concat();
        assert_eq!(address(&format!("{text}:1F40")), "127.0.0.1:8000".parse().ok());
    }
}
