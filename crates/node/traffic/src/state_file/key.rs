//! The key of the saved state, in a file that only exists in memory.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use kontiki_network::node_hash;
use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::unistd::geteuid;
use ring::aead::{CHACHA20_POLY1305, LessSafeKey, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

/// The key is in the first of these that is a tmpfs. In a container, `/run` is often on the disk.
const DIRECTORIES: [&str; 2] = ["/run", "/dev/shm"];
const KEY_BYTES: usize = 32;

#[derive(Clone)]
pub struct KeyFile {
    name: String,
}

impl KeyFile {
    pub fn of(cluster_id: &str, node_name: &str) -> Self {
        Self { name: format!("kontiki-traffic-{}.key", node_hash(cluster_id, node_name)) }
    }

    pub fn read(&self) -> io::Result<LessSafeKey> {
        let bytes = self.paths().find_map(|path| read_private(&path));
        to_key(bytes.ok_or(ErrorKind::NotFound)?)
    }

    pub fn read_or_create(&self) -> io::Result<LessSafeKey> {
        if let Ok(key) = self.read() {
            return Ok(key);
        }
        self.remove();
        let bytes = random::<KEY_BYTES>()?;
        let mut failure = io::Error::other(
            "cannot store the encryption key, because neither /run nor /dev/shm is a tmpfs",
        );
        for path in self.paths() {
            let file = File::options().write(true).create_new(true).mode(0o600).open(path);
            match file.and_then(|mut file| file.write_all(&bytes)) {
                Ok(()) => return to_key(bytes),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    pub fn remove(&self) {
        for path in self.paths() {
            let _ = fs::remove_file(path);
        }
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        DIRECTORIES
            .into_iter()
            .filter(|dir| statfs(*dir).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC))
            .map(|dir| Path::new(dir).join(&self.name))
    }
}

/// Every user can create files in `/dev/shm`, so a key counts only if nobody else can know it.
fn read_private(path: &Path) -> Option<[u8; KEY_BYTES]> {
    let opened = File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path);
    let mut file = opened.ok()?;
    let found = file.metadata().ok()?;
    let is_private = found.uid() == geteuid().as_raw() && found.mode() & 0o077 == 0;
    let mut bytes = [0; KEY_BYTES];
    (is_private && file.read_exact(&mut bytes).is_ok()).then_some(bytes)
}

fn to_key(bytes: [u8; KEY_BYTES]) -> io::Result<LessSafeKey> {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &bytes);
    key.map(LessSafeKey::new).map_err(|_| io::Error::other("the key has the wrong length"))
}

pub fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| io::Error::other("getrandom failed"))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn key_that_others_can_read_or_that_is_a_link_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let link = dir.path().join("link");
        fs::write(&path, [7_u8; KEY_BYTES]).unwrap();
        symlink(&path, &link).unwrap();
        for (mode, expected) in [(0o644, None), (0o600, Some([7; KEY_BYTES]))] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(read_private(&path), expected);
        }
        assert_eq!(read_private(&link), None);
    }
}
