//! Finds the user who owns the other end of a loopback connection, in the kernel's tables of
//! sockets.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;

use kontiki_base::procfs::{TCP_TABLES, TcpSocket};

/// The kernel may skip a row while other sockets come and go, and a socket without an owner is
/// taken for a browser outside this kernel.
const SEARCHES: usize = 10;

/// The user id of the socket that is connected from `peer` to `listener`.
pub fn owner(peer: SocketAddr, listener: SocketAddr) -> Option<u32> {
    (0..SEARCHES).find_map(|_| search(peer, listener))
}

fn search(peer: SocketAddr, listener: SocketAddr) -> Option<u32> {
    let tables = TCP_TABLES.iter().filter_map(|path| File::open(path).ok());
    tables
        .flat_map(|file| BufReader::new(file).lines().map_while(Result::ok))
        .filter_map(|row| TcpSocket::parse(&row))
        .filter(|socket| socket.local == peer && socket.remote == listener)
        .find_map(|socket| socket.uid)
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
}
