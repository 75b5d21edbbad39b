//! The directory `traffic` in an agent's data directory. It holds a socket for each generation of
//! the traffic process, the saved state, and a log file if the process cannot share the agent's
//! log. Only its owner can enter it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use tokio::net::UnixStream;

use crate::connection::Connection;

const MODE: u32 = 0o700;
const SOCKET_SUFFIX: &str = ".sock";
const STATE: &str = "state";
const LOG: &str = "log";

#[derive(Debug, Clone)]
pub struct Directory(PathBuf);

impl Directory {
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("traffic"))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn socket(&self, generation: u64) -> PathBuf {
        self.0.join(socket_name(generation))
    }

    pub fn state(&self) -> PathBuf {
        self.0.join(STATE)
    }

    pub fn log(&self) -> PathBuf {
        self.0.join(LOG)
    }

    /// The generations that have a socket, the newest first.
    pub fn generations(&self) -> Vec<u64> {
        let number = |name: String| name.strip_suffix(SOCKET_SUFFIX)?.parse::<u64>().ok();
        let mut generations: Vec<u64> = self.names().filter_map(number).collect();
        generations.sort_unstable_by(|one, other| other.cmp(one));
        generations
    }

    /// Creates the socket of a new generation.
    pub fn listen(&self, generation: u64) -> io::Result<UnixListener> {
        let listen = || -> io::Result<UnixListener> {
            match DirBuilder::new().mode(MODE).create(&self.0) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                    fs::set_permissions(&self.0, Permissions::from_mode(MODE))?;
                }
                created => created?,
            }
            let directory = File::open(&self.0)?;
            UnixListener::bind(short_path(&directory, generation))
        };
        listen().map_err(|error| {
            let reason = format!("cannot create {}: {error}", self.socket(generation).display());
            io::Error::new(error.kind(), reason)
        })
    }

    /// Connects to a process, or removes its socket if it has ended.
    pub async fn connect(&self, generation: u64) -> io::Result<Connection> {
        let directory = File::open(&self.0)?;
        let stream = UnixStream::connect(short_path(&directory, generation)).await;
        if stream.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            let _ = fs::remove_file(self.socket(generation));
        }
        Connection::new(stream?)
    }

    /// Removes the directory. Files of others stay, because a data directory may be shared.
    pub fn remove(&self) {
        let is_own = |name: &String| {
            name.ends_with(SOCKET_SUFFIX) || matches!(name.split('.').next(), Some(STATE | LOG))
        };
        for name in self.names().filter(is_own) {
            let _ = fs::remove_file(self.0.join(name));
        }
        let _ = fs::remove_dir(&self.0);
    }

    fn names(&self) -> impl Iterator<Item = String> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }
}

fn socket_name(generation: u64) -> String {
    format!("{generation}{SOCKET_SUFFIX}")
}

/// The address of a socket has at most 108 bytes, which the path of a data directory can exceed.
fn short_path(directory: &File, generation: u64) -> String {
    format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), socket_name(generation))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn sockets_work_below_a_long_path_and_stale_ones_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = root.path().join("long".repeat(50));
        fs::create_dir(&data_dir).unwrap();
        let directory = Directory::of(&data_dir);
        drop(directory.listen(9).unwrap());
        let _listener = directory.listen(10).unwrap();
        assert_eq!(directory.0.metadata().unwrap().permissions().mode() & 0o777, MODE);
        assert_eq!(directory.generations(), [10, 9]);
        assert!(directory.connect(10).await.is_ok());
        assert!(directory.connect(9).await.is_err());
        assert_eq!(directory.generations(), [10]);
        directory.remove();
        assert_eq!(fs::read_dir(&data_dir).unwrap().count(), 0);
    }
}
