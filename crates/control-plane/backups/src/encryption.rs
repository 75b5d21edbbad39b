//! Encrypts backups in the age format (<https://age-encryption.org/v1>), so that the `age` program
//! can decrypt them too. Replicas only know public keys.

use std::io::{self, BufRead, Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::{Decryptor, Encryptor, IdentityFile, Recipient};
use anyhow::{Context, Result};
use kontiki_io::files;

/// How every age file begins.
const MAGIC: &[u8] = b"age-encryption.org/";

/// The public keys that backups are encrypted to; possibly none.
#[derive(Clone)]
pub(crate) struct Recipients(Vec<Arc<dyn Recipient + Send + Sync>>);

impl Recipients {
    #[expect(deprecated, reason = "age-keygen creates X25519 keys by default")]
    pub(crate) fn parse(keys: &[String]) -> Result<Self> {
        let mut recipients = Self(Vec::new());
        for (idx, key) in keys.iter().map(|key| key.trim()).enumerate() {
            if let Ok(classic) = key.parse::<age::x25519::Recipient>() {
                recipients.0.push(Arc::new(classic));
                continue;
            }
            // The message does not quote the entry, which may be the private key by mistake.
            let post_quantum = key.parse::<age::pq::Recipient>().ok();
            let invalid =
                || format!("entry {} is not a public key of age-keygen (age1...)", idx + 1);
            let post_quantum = post_quantum.with_context(invalid)?;
            recipients.0.push(Arc::new(post_quantum));
        }
        // age refuses some combinations of keys.
        recipients.write(std::iter::empty(), io::sink())?;
        Ok(recipients)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes all chunks, encrypted if there are recipients.
    pub(crate) fn write(
        &self,
        mut chunks: impl Iterator<Item = Result<bytes::Bytes>>,
        mut output: impl Write,
    ) -> Result<()> {
        if self.is_empty() {
            return chunks.try_for_each(|chunk| Ok(output.write_all(&chunk?)?));
        }
        let recipients = self.0.iter().map(|it| &**it as &dyn Recipient);
        let mut output = Encryptor::with_recipients(recipients)?.wrap_output(output)?;
        for chunk in chunks {
            output.write_all(&chunk?)?;
        }
        output.finish()?;
        Ok(())
    }
}

/// Peeks at a stream to find out whether it is encrypted. The returned reader yields the whole
/// stream.
pub(crate) fn detect(mut input: impl Read) -> io::Result<(bool, impl BufRead)> {
    let mut start = Vec::new();
    (&mut input).take(MAGIC.len() as u64).read_to_end(&mut start)?;
    let is_encrypted = start == MAGIC;
    let whole = io::Cursor::new(start).chain(input);
    Ok((is_encrypted, io::BufReader::new(whole)))
}

/// Decrypts a stream with one of the private keys in a file of `age-keygen`.
pub(crate) fn decrypt(
    input: impl BufRead,
    identity_file: &Path,
    output: &mut impl Write,
) -> Result<()> {
    let unusable = || format!("cannot use the identity file {}", identity_file.display());
    let text = files::read(identity_file)?;
    let identities = IdentityFile::from_buffer(text.as_bytes()).with_context(unusable)?;
    let identities = identities.into_identities().with_context(unusable)?;
    let identities = identities.iter().map(|it| &**it as &dyn age::Identity);
    let mut plain = Decryptor::new_buffered(input)
        .and_then(|decryptor| decryptor.decrypt(identities))
        .with_context(|| {
            format!("failed to decrypt the backup with {}", identity_file.display())
        })?;
    io::copy(&mut plain, output).context("decryption failed partway")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;

    use super::*;

    #[test]
    #[allow(deprecated, reason = "most operators have X25519 keys")]
    fn decryption_needs_the_right_key_and_the_whole_file() {
        let own = age::x25519::Identity::generate();
        let other = age::x25519::Identity::generate();
        let recipients = Recipients::parse(&[own.to_public().to_string()]).unwrap();
        let plain = vec![7; 200_000];
        let mut encrypted = Vec::new();
        let chunks = [Ok(plain.clone().into())].into_iter();
        recipients.write(chunks, &mut encrypted).unwrap();
        assert!(!detect(&plain[..]).unwrap().0);
        let read = |identity: &age::x25519::Identity, input: &[u8]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let text = format!("\u{feff}# key\r\n{}\r\n", identity.to_string().expose_secret());
            std::fs::write(&file, text).unwrap();
            let (is_encrypted, input) = detect(input).unwrap();
            assert!(is_encrypted);
            let mut output = Vec::new();
            decrypt(input, file.path(), &mut output).map(|()| output)
        };
        assert_eq!(read(&own, &encrypted).unwrap(), plain);
        assert!(read(&other, &encrypted).is_err());
        assert!(read(&own, &encrypted[..encrypted.len() - 1]).is_err());
    }
}
