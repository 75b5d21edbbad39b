//! Reads `resolv.conf`, for the node's DNS server and for the files of pods. The rules are the
//! kubelet's.

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

pub const DEFAULT_PATH: &str = "/etc/resolv.conf";

/// The path of the `resolv.conf` that applies to the network namespace of this process.
pub fn default_path() -> std::path::PathBuf {
    crate::container::root().map_or_else(|| DEFAULT_PATH.into(), |it| it.join("etc/resolv.conf"))
}
pub(crate) const DNS_PORT: u16 = 53;
const MAX_BYTES: u64 = 1024 * 1024;

#[derive(Debug, thiserror::Error)]
#[error("failed to read the DNS configuration {}: {cause}", .path.display())]
pub struct Error {
    pub path: PathBuf,
    pub cause: io::Error,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    /// Addresses as they are written. IPv6 addresses may end in `%LINK`.
    pub servers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
    /// The values of `nameserver` lines that are not addresses.
    pub invalid_servers: Vec<String>,
}

impl ResolvConf {
    /// Reads a file. The empty path stands for an empty file, as with the kubelet's
    /// `--resolv-conf=""`.
    pub fn read(path: &Path) -> Result<Self, Error> {
        if path.as_os_str().is_empty() {
            return Ok(Self::default());
        }
        match read_text(path) {
            Ok(text) => Ok(Self::parse(&text)),
            Err(cause) => Err(Error { path: path.to_owned(), cause }),
        }
    }

    /// Servers and options accumulate, and the last `search` line wins.
    pub fn parse(text: &str) -> Self {
        let mut config = Self::default();
        for line in text.trim_start_matches('\u{feff}').split(['\n', '\r']) {
            let content = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = content.split_whitespace();
            match words.next() {
                Some("nameserver") => match words.next().unwrap_or_default() {
                    server if server_ip(server).is_some() => config.servers.push(server.into()),
                    other => config.invalid_servers.push(other.into()),
                },
                // systemd-resolved writes `search .` for an empty list. A `.` that follows other
                // domains keeps musl from resolving names, so it is dropped.
                Some("search") => {
                    let domains = words
                        .map(|domain| domain.trim_end_matches('.'))
                        .filter(|domain| !domain.is_empty());
                    config.searches = domains.map(str::to_owned).collect();
                }
                Some("options") => words.for_each(|option| config.set_option(option.into())),
                _ => {}
            }
        }
        config
    }

    /// Adds an option, `name` or `name:value`, in place of any with the same name.
    pub fn set_option(&mut self, option: String) {
        let name = option.split(':').next();
        self.options.retain(|it| it.split(':').next() != name);
        self.options.push(option);
    }

    /// The servers' socket addresses, without those on links that do not exist.
    pub fn socket_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.servers.iter().filter_map(|server| {
            match (server_ip(server)?, server.split_once('%')) {
                (IpAddr::V6(ip), Some((_, link))) => {
                    let by_name = || nix::net::if_::if_nametoindex(link).ok();
                    let scope = link.parse().ok().or_else(by_name)?;
                    Some(SocketAddrV6::new(ip, DNS_PORT, 0, scope).into())
                }
                (ip, _) => Some(SocketAddr::new(ip.to_canonical(), DNS_PORT)),
            }
        })
    }
}

impl std::fmt::Display for ResolvConf {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.searches.is_empty() {
            writeln!(formatter, "search {}", self.searches.join(" "))?;
        }
        for server in &self.servers {
            writeln!(formatter, "nameserver {server}")?;
        }
        if !self.options.is_empty() {
            writeln!(formatter, "options {}", self.options.join(" "))?;
        }
        Ok(())
    }
}

/// The address in the value of a `nameserver` line.
pub fn server_ip(server: &str) -> Option<IpAddr> {
    match server.split_once('%') {
        Some((address, _link)) => address.parse().ok().map(IpAddr::V6),
        None => server.parse().ok(),
    }
}

/// Reads a file whose comments may be in any encoding. A pipe does not block, and an endless file
/// is an error.
fn read_text(path: &Path) -> io::Result<String> {
    let mut options = std::fs::OpenOptions::new();
    options.read(true).custom_flags(nix::libc::O_NONBLOCK);
    let mut bytes = Vec::new();
    let mut file = options.open(path)?.take(MAX_BYTES + 1);
    if file.read_to_end(&mut bytes)? as u64 > MAX_BYTES {
        return Err(io::Error::other("the file is larger than 1 MiB"));
    }
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = bytes[..] {
        return Err(io::Error::other("the file is in UTF-16. Save it as UTF-8."));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_however_they_were_saved() {
        let text = "\u{feff}nameserver\t192.0.2.1 # office\r\n\
                    ; nameserver 192.0.2.2\r\n\
                    nameserver fe80::1%lo\r\n\
                    nameserver 192.0.2.3:5353\n\
                    search old.test\n\
                    search . corp.test. lab.test # since May\n\
                    options ndots:2 edns0\n\
                    options ndots:3";
        let config = ResolvConf::parse(text);
        assert_eq!(
            config.to_string(),
            "search corp.test lab.test\nnameserver 192.0.2.1\nnameserver fe80::1%lo\noptions edns0 ndots:3\n"
        );
        assert_eq!(config.invalid_servers, ["192.0.2.3:5353"]);
        let addresses: Vec<_> = config.socket_addresses().map(|it| it.to_string()).collect();
        assert_eq!(addresses, ["192.0.2.1:53", "[fe80::1%1]:53"]);
    }

    #[test]
    fn unusable_files_are_errors_that_name_the_cause() {
        let path = std::env::temp_dir().join(format!("kontiki-resolv-{}", std::process::id()));
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            ResolvConf::read(&path).map_err(|error| error.to_string())
        };
        let latin1 = read(b"# B\xfcro\nnameserver 192.0.2.1\n").unwrap();
        assert_eq!(latin1.servers, ["192.0.2.1"]);
        assert!(read(b"\xff\xfen\0").unwrap_err().contains("UTF-16"));
        let endless = vec![b'#'; MAX_BYTES as usize + 1];
        assert!(read(&endless).unwrap_err().contains("larger than"));
        std::fs::remove_file(&path).unwrap();
        assert!(ResolvConf::read(&path).is_err());
        assert_eq!(ResolvConf::read(Path::new("")).unwrap().to_string(), "");
    }
}
