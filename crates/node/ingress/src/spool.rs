//! Buffers a request's body of unknown length, so that it can be sent with `Content-Length`: in
//! memory if it is small, and otherwise in a temporary file that has no name.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use kontiki_base::fair_quota::{Quota, Share};
use parking_lot::Mutex;
use tokio::fs::File;
use tokio::io::{AsyncSeekExt as _, AsyncWriteExt as _};

use crate::body::RequestBody;
use crate::error::{Cause, Error};

/// A larger body goes into a file.
const MAX_MEMORY_BYTES: usize = 64 * 1024;
/// Once all bodies take this much memory, small ones go into files too.
const MAX_TOTAL_MEMORY_BYTES: u64 = 32 << 20;
/// The limit for one body, unless its Ingress sets another.
pub const MAX_BODY_BYTES: u64 = 4 << 30;
/// The limit for all files together.
const MAX_TOTAL_FILE_BYTES: u64 = 16 << 30;

pub struct Spool {
    directory: Mutex<PathBuf>,
    memory: Arc<Quota>,
    files: Arc<Quota>,
}

impl Default for Spool {
    fn default() -> Self {
        Self {
            directory: Mutex::new(std::env::temp_dir()),
            memory: Quota::new(MAX_TOTAL_MEMORY_BYTES),
            files: Quota::new(MAX_TOTAL_FILE_BYTES),
        }
    }
}

impl Spool {
    pub fn set_directory(&self, directory: PathBuf) {
        *self.directory.lock() = directory;
    }

    /// Reads a whole body, and drops its trailers. The client may be silent for `timeout`.
    pub async fn buffer(
        &self,
        body: &mut RequestBody,
        client: IpAddr,
        namespace: &str,
        timeout: Duration,
    ) -> Result<RequestBody, Error> {
        let mut share = self.memory.share(Some(client)).of(namespace);
        let mut data = Vec::new();
        while let Some(chunk) = next_chunk(body, timeout).await? {
            data.extend_from_slice(&chunk);
            if data.len() > MAX_MEMORY_BYTES || share.resize(data.len() as u64).is_err() {
                drop(share);
                let share = self.files.share(Some(client)).of(namespace);
                return self.buffer_in_file(data.into(), body, share, timeout).await;
            }
        }
        Ok(RequestBody::from_memory(data.into(), share))
    }

    async fn buffer_in_file(
        &self,
        start: Bytes,
        body: &mut RequestBody,
        mut share: Share,
        timeout: Duration,
    ) -> Result<RequestBody, Error> {
        let directory = self.directory.lock().clone();
        let created = tokio::task::spawn_blocking(move || tempfile::tempfile_in(directory)).await;
        let created = created.unwrap_or_else(|error| Err(io::Error::other(error)));
        let mut file = File::from_std(created.map_err(file_error)?);
        let mut next = Some(start);
        let mut length = 0;
        while let Some(chunk) = next {
            length += chunk.len() as u64;
            Self::reserve(&mut share, length, &file)?;
            file.write_all(&chunk).await.map_err(file_error)?;
            next = next_chunk(body, timeout).await?;
        }
        file.flush().await.map_err(file_error)?;
        file.rewind().await.map_err(file_error)?;
        Ok(RequestBody::from_file(file, length, share))
    }

    /// Besides their quota, the files may only take as much space as they leave free, because a
    /// full disk would make the node evict pods.
    fn reserve(share: &mut Share, length: u64, file: &File) -> Result<(), Error> {
        let disk = rustix::fs::fstatvfs(file).map_err(|errno| file_error(errno.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        share.resize_within(length, free).map_err(|_| Cause::BufferFull.into())
    }
}

async fn next_chunk(body: &mut RequestBody, timeout: Duration) -> Result<Option<Bytes>, Error> {
    let frame =
        tokio::time::timeout(timeout, body.frame()).await.map_err(|_| Error::BodyTimeout)?;
    Ok(frame.transpose()?.and_then(|frame| frame.into_data().ok()))
}

fn file_error(error: io::Error) -> Error {
    tracing::debug!(%error, "failed to buffer a request's body in a temporary file");
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Cause::BufferFull.into(),
        _ => Cause::BufferFailed.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    async fn buffer(spool: &Spool, n_bytes: usize) -> Result<RequestBody, Error> {
        let mut body = RequestBody::from_memory(vec![7; n_bytes].into(), Quota::new(0).share(None));
        spool.buffer(&mut body, CLIENT, "d", Duration::from_secs(60)).await
    }

    #[tokio::test]
    async fn bodies_move_from_memory_to_files_until_those_are_full() {
        let directory = tempfile::tempdir().unwrap();
        let spool = Spool { memory: Quota::new(200), files: Quota::new(400), ..Spool::default() };
        spool.set_directory(directory.path().to_owned());
        let in_memory = buffer(&spool, 100).await.unwrap();
        let in_file = buffer(&spool, 250).await.unwrap();
        assert_eq!((spool.memory.used(), spool.files.used()), (100, 250));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
        assert_eq!(buffer(&spool, 100).await.err(), Some(Cause::BufferFull.into()));
        for (body, n_bytes) in [(in_memory, 100), (in_file, 250)] {
            assert_eq!(body.length(), Some(n_bytes as u64));
            assert_eq!(body.collect().await.unwrap().to_bytes(), vec![7_u8; n_bytes]);
        }
        assert_eq!((spool.memory.used(), spool.files.used()), (0, 0));

        spool.set_directory(directory.path().join("missing"));
        assert_eq!(buffer(&spool, 250).await.err(), Some(Cause::BufferFailed.into()));
    }
}
