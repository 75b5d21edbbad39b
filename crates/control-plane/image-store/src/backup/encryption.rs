//! Encrypts streams in the age format, with a passphrase.

use std::io::{self, BufReader, Read};
use std::iter::once;

use age::secrecy::SecretString;
use age::{Decryptor, Encryptor, scrypt};
use anyhow::{Context as _, Result};
use bytes::{Buf as _, Bytes};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_backup_store::{Content, Writer, written_by};
use tokio::sync::mpsc;

/// The work factor of scrypt is low, because a random passphrase of 256 bits cannot be guessed
/// anyway.
const WORK_FACTOR: u8 = 2;
const QUEUED_CHUNKS: usize = 4;
const CHUNK_BYTES: usize = 64 << 10;

/// The error for a file that could be read, but whose content differs from what was written.
#[derive(Debug, thiserror::Error)]
#[error("the file is damaged")]
pub(super) struct Damaged;

pub(super) fn encrypt(plain: Content, passphrase: SecretString) -> Content {
    filter(plain, move |input, output| {
        let mut recipient = scrypt::Recipient::new(passphrase);
        recipient.set_work_factor(WORK_FACTOR);
        let encryptor = Encryptor::with_recipients(once(&recipient as &dyn age::Recipient))?;
        let mut output = encryptor.wrap_output(output)?;
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, input), &mut output)?;
        output.finish()?;
        Ok(())
    })
}

pub(super) fn decrypt(encrypted: Content, passphrase: SecretString) -> Content {
    filter(encrypted, move |input, mut output| {
        let mut identity = scrypt::Identity::new(passphrase);
        identity.set_max_work_factor(WORK_FACTOR);
        let plain = Decryptor::new_buffered(BufReader::new(input))
            .and_then(|it| it.decrypt(once(&identity as &dyn age::Identity)))
            .context(Damaged)?;
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, plain), &mut output)
            .context(Damaged)?;
        Ok(())
    })
}

/// Passes a stream through a blocking function. The function runs on a thread that ends when the
/// returned stream is dropped. If the input fails, that error is reported first, before any error
/// that the truncated input causes in the function.
fn filter(
    mut input: Content,
    work: impl FnOnce(Input, Writer) -> Result<()> + Send + 'static,
) -> Content {
    let (to_thread, from_input) = mpsc::channel(QUEUED_CHUNKS);
    let reader = Input { chunks: from_input, rest: Bytes::new() };
    let output = written_by(move |writer| work(reader, writer));
    let feeding = async move {
        while let Some(chunk) = input.try_next().await? {
            if to_thread.send(chunk).await.is_err() {
                break;
            }
        }
        anyhow::Ok(Bytes::new())
    };
    let all = stream::select(stream::once(feeding), output);
    all.try_filter(|chunk| std::future::ready(!chunk.is_empty())).boxed()
}

struct Input {
    chunks: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for Input {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else {
                return Ok(0);
            };
            self.rest = chunk;
        }
        (&mut self.rest).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(bytes: &[u8]) -> Content {
        let chunks: Vec<_> = bytes.chunks(10_000).map(Bytes::copy_from_slice).collect();
        stream::iter(chunks).map(Ok).boxed()
    }

    async fn read(content: Content) -> Result<Vec<u8>> {
        Ok(content.try_collect::<Vec<_>>().await?.concat())
    }

    #[tokio::test]
    async fn damage_is_told_from_a_failure_to_read() {
        let plain = vec![7; 300_000];
        let encrypted = read(encrypt(content(&plain), "key".into())).await.unwrap();
        assert_eq!(read(decrypt(content(&encrypted), "key".into())).await.unwrap(), plain);
        let start = &encrypted[..200_000];
        for (bytes, passphrase) in [(start, "key"), (&encrypted, "other"), (&[], "key")] {
            let error = read(decrypt(content(bytes), passphrase.into())).await.unwrap_err();
            assert!(error.is::<Damaged>(), "{error:#}");
        }
        for filter in [encrypt, decrypt] {
            let broken = content(start).chain(stream::iter([Err(anyhow::anyhow!("reset"))]));
            let error = read(filter(broken.boxed(), "key".into())).await.unwrap_err();
            assert_eq!(error.to_string(), "reset");
        }
    }
}
