//! Saves the state of the traffic process on disk, so that a new process can start with it while
//! the agent has no state to send.
//!
//! The file is encrypted, because routes contain password hashes, and certificates include their
//! keys. The encryption also detects damage.
//!
//! The key is lost at a reboot, so the file is never synced. The state would be useless by then
//! anyway: the node's pods and network are gone, and only return with the control plane.

mod key;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::time::Duration;

use bytes::BytesMut;
use kontiki_io::atomic_file::{self, Durability, Mode};
use ring::aead::{Aad, NONCE_LEN, Nonce};
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::key::KeyFile;
use crate::Options;
use crate::directory::Directory;
use crate::protocol::{self, Message, Status};
use crate::state::{Change, State, Update};

/// Begins the file, and names the version of its format. A nonce and the encrypted frames follow.
const HEADER: &[u8] = b"kontiki-traffic-state 1\n";
/// Changes that arrive within this time are saved together.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The pause after a write grows with the file, so that a busy cluster does not wear out the disk.
const BYTES_PER_SECOND: usize = 128 << 10;
const MAX_PAUSE_S: usize = 30;

/// The state of a process, and the port of its DNS server.
#[derive(Clone, Default)]
pub struct Snapshot {
    pub state: State,
    pub dns: Option<SocketAddrV4>,
}

#[derive(Clone)]
pub struct StateFile {
    path: PathBuf,
    /// The path of the temporary file. Each generation of the process has its own, because two
    /// generations may write at the same time.
    temporary: PathBuf,
    key: KeyFile,
}

impl StateFile {
    pub fn new(options: &Options, generation: u64) -> Self {
        let path = Directory::of(&options.data_dir).state();
        Self {
            temporary: path.with_extension(generation.to_string()),
            path,
            key: KeyFile::of(&options.cluster_id, &options.node_name),
        }
    }

    /// The saved state as a complete update, and the address of the DNS server. `None` if there is
    /// no usable file.
    pub fn load(&self) -> Option<(Update, Option<SocketAddrV4>)> {
        let report = |error: &io::Error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, path = %self.path.display(), "ignoring the saved state");
            }
        };
        self.read().inspect_err(report).ok()
    }

    fn read(&self) -> io::Result<(Update, Option<SocketAddrV4>)> {
        let mut content = fs::read(&self.path)?;
        let key = self.key.read()?;
        if !content.starts_with(HEADER) {
            return Err(io::Error::other("another version of Kontiki has written the file"));
        }
        let damaged = || io::Error::other("the file is damaged, or was encrypted with another key");
        let (nonce, sealed) =
            content[HEADER.len()..].split_first_chunk_mut::<NONCE_LEN>().ok_or_else(damaged)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let frames = key.open_in_place(nonce, Aad::from(HEADER), sealed).map_err(|_| damaged())?;
        let mut frames = BytesMut::from(&*frames);
        let mut changes = Vec::new();
        let mut dns = None;
        while let Some((message, json)) = protocol::decode(&mut frames)? {
            match message {
                Message::Status(status) => dns = status.dns,
                Message::Put { kind, name } => changes.push(Change { kind, name, json }),
                _ => {}
            }
        }
        Ok((Update { is_complete: true, changes }, dns))
    }

    /// Replaces the file atomically, and returns its size.
    fn write(&self, snapshot: &Snapshot) -> io::Result<usize> {
        // Create the file before the key, so that no key is created after the data directory has
        // been removed.
        let Self { path, temporary, .. } = self;
        atomic_file::replace(path, temporary, Mode::PRIVATE, Durability::Unsynced, |file| {
            self.write_encrypted(snapshot, file)
        })
    }

    fn write_encrypted(
        &self,
        Snapshot { state, dns }: &Snapshot,
        file: &mut File,
    ) -> io::Result<usize> {
        let key = self.key.read_or_create()?;
        let mut frames = Vec::new();
        let status = Message::Status(Status { dns: *dns, ..Status::default() });
        protocol::encode(&mut frames, &status, &[])?;
        for change in state.to_changes() {
            protocol::encode_change(&mut frames, &change)?;
        }
        let nonce = key::random::<NONCE_LEN>()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        key.seal_in_place_append_tag(unique, Aad::from(HEADER), &mut frames)
            .map_err(|_| io::Error::other("the encryption failed"))?;
        for part in [HEADER, nonce.as_slice(), frames.as_slice()] {
            file.write_all(part)?;
        }
        Ok(frames.len())
    }

    /// Saves each new snapshot, and tries again after a failure.
    pub async fn follow(self, mut snapshots: watch::Receiver<Snapshot>) {
        let mut has_failed = false;
        while has_failed || snapshots.changed().await.is_ok() {
            sleep(DEBOUNCE).await;
            let file = self.clone();
            let snapshot = snapshots.borrow_and_update().clone();
            let written = tokio::task::spawn_blocking(move || file.write(&snapshot)).await;
            let written = written.unwrap_or_else(|error| Err(io::Error::other(error)));
            if !has_failed && let Err(error) = &written {
                tracing::warn!(
                    %error,
                    path = %self.path.display(),
                    "failed to save the state of the traffic process. If both this process and the \
                     agent restart, DNS and the proxy will be down until the control plane is \
                     reachable."
                );
            }
            has_failed = written.is_err();
            let pause_s = written.map_or(MAX_PAUSE_S, |n_bytes| n_bytes / BYTES_PER_SECOND);
            sleep(Duration::from_secs(pause_s.clamp(1, MAX_PAUSE_S) as u64)).await;
        }
    }

    pub fn remove(&self) {
        let _ = fs::remove_file(&self.path);
        self.key.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Service;
    use crate::state::Kind;
    use crate::testing::TestNode;

    #[test]
    fn state_is_unreadable_on_disk_and_is_ignored_if_damaged_or_without_its_key() {
        let node = TestNode::new("node");
        drop(Directory::of(&node.options.data_dir).listen(1).unwrap());
        let file = StateFile::new(&node.options, 1);
        assert_eq!(file.load(), None);
        let name = ("shop".to_owned(), "tls".to_owned());
        let changes = vec![
            Change { kind: Kind::Certificate, name, json: r#"{"keyPem":"canary"}"#.into() },
            Change::service(&Service::for_test("web", &["10.96.0.7"], &["10.244.1.2"], 8080)),
        ];
        let update = Update { is_complete: true, changes };
        let mut snapshot =
            Snapshot { state: State::default(), dns: "10.244.1.1:4053".parse().ok() };
        snapshot.state.apply(update.clone());
        file.write(&snapshot).unwrap();
        assert_eq!(file.load(), Some((update, snapshot.dns)));

        let content = fs::read(&file.path).unwrap();
        assert!(!String::from_utf8_lossy(&content).contains("canary"));
        for at in 0..content.len() {
            let mut flipped = content.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped[..], &content[..at]] {
                fs::write(&file.path, damaged).unwrap();
                assert_eq!(file.load(), None, "byte {at}");
            }
        }
        fs::write(&file.path, &content).unwrap();
        file.key.remove();
        assert_eq!(file.load(), None);
    }
}
