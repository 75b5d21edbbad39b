//! The age key of `--backup-key`, which stays on the user's computer.

#![expect(
    deprecated,
    reason = "age before 1.3 only reads X25519 keys, and Debian has such versions"
)]

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use age::secrecy::ExposeSecret as _;
use anyhow::{Context as _, Result};
use kontiki_io::files;

use super::user_files;

pub struct BackupKey {
    pub file: PathBuf,
    /// The public key.
    pub recipient: String,
    /// Whether the file holds the private key, and not just the public one.
    pub is_private: bool,
    /// The private key, if the file does not exist yet.
    unsaved: Option<age::x25519::Identity>,
}

impl BackupKey {
    /// Reads the first private key of the file, or else its first public key. If the file does not
    /// exist, this generates a key, but does not save it yet.
    pub fn load_or_generate(file: &Path) -> Result<Self> {
        if file.exists() {
            let text = files::read(file)?;
            let of_private_key = text.lines().map(str::trim).find_map(recipient_of);
            let is_private = of_private_key.is_some();
            let public_key = text.lines().map(str::trim).find(|line| line.starts_with("age1"));
            let recipient = of_private_key.or(public_key.map(str::to_owned));
            let missing = || format!("{} contains no key of age-keygen", file.display());
            let recipient = recipient.with_context(missing)?;
            return Ok(Self { file: file.to_owned(), recipient, is_private, unsaved: None });
        }
        user_files::check_lasts(file)?;
        let identity = age::x25519::Identity::generate();
        let recipient = identity.to_public().to_string();
        Ok(Self { file: file.to_owned(), recipient, is_private: true, unsaved: Some(identity) })
    }

    pub fn is_new(&self) -> bool {
        self.unsaved.is_some()
    }

    /// Saves a new key in the format of `age-keygen`. It never replaces a file.
    pub fn save(&self) -> Result<()> {
        let Some(identity) = &self.unsaved else { return Ok(()) };
        let write = || {
            let mut file =
                File::options().write(true).create_new(true).mode(0o600).open(&self.file)?;
            let secret = identity.to_string();
            writeln!(file, "# public key: {}\n{}", self.recipient, secret.expose_secret())?;
            file.sync_all()
        };
        write().with_context(|| format!("cannot create {}", self.file.display()))?;
        user_files::give_to_user(&self.file);
        Ok(())
    }
}

/// The public key of a line that holds a private key.
fn recipient_of(line: &str) -> Option<String> {
    let classic = line.parse::<age::x25519::Identity>().map(|it| it.to_public().to_string());
    classic.or_else(|_| line.parse::<age::pq::Identity>().map(|it| it.to_public().to_string())).ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn new_key_is_private_and_a_second_run_reads_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("backup.key");
        let new = BackupKey::load_or_generate(&file).unwrap();
        assert!(!file.exists());
        new.save().unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(new.save().is_err());
        let again = BackupKey::load_or_generate(&file).unwrap();
        assert!(!again.is_new());
        assert_eq!(again.recipient, new.recipient);
    }

    #[test]
    fn public_key_is_enough_but_other_text_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}# mine\r\nage1abc\r\n").unwrap();
        assert_eq!(BackupKey::load_or_generate(file.path()).unwrap().recipient, "age1abc");
        std::fs::write(&file, "ssh-ed25519 AAAA").unwrap();
        assert!(BackupKey::load_or_generate(file.path()).is_err());
    }
}
