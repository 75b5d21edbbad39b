//! Downloads an S3 object as a stream. If the connection breaks, the download resumes at the same
//! offset.

use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::{Buf as _, Bytes};
use futures::StreamExt as _;
use http::header::{ETAG, RANGE};
use http::{HeaderValue, Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use kontiki_base::retry::Policy;
use kontiki_outbound::with_cause;
use rusty_s3::Credentials;

use super::S3;
use super::session::with_timeout;
use crate::Content;

/// Each chunk is first read from the current response. If that fails, the object is requested again
/// up to ten times.
const READ_CHUNK: Policy = Policy::attempts(11);

struct Download {
    s3: Arc<S3>,
    file: String,
    etag: Option<HeaderValue>,
    body: Incoming,
    delivered_bytes: u64,
    /// How many bytes at the start of `body` have been delivered already, and must be skipped.
    repeated_bytes: u64,
}

pub(crate) async fn download(s3: Arc<S3>, file: &str) -> Result<Content> {
    let (head, body) = request(&s3, file, 0).await?.into_parts();
    let file = file.to_owned();
    let etag = head.headers.get(ETAG).cloned();
    let download = Download { s3, file, etag, body, delivered_bytes: 0, repeated_bytes: 0 };
    let chunks = futures::stream::try_unfold(download, |mut download| async move {
        Ok(download.next().await?.map(|chunk| (chunk, download)))
    });
    Ok(chunks.fuse().boxed())
}

async fn request(s3: &S3, file: &str, offset: u64) -> Result<Response<Incoming>> {
    let get = |credentials: &Credentials| {
        let mut request = s3.sign_get(credentials, file, None)?;
        if offset > 0 {
            request.headers.insert(RANGE, format!("bytes={offset}-").parse()?);
        }
        Ok(request)
    };
    s3.session()?.open(get).await
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        let mut attempts = READ_CHUNK.start();
        attempts.next().await;
        loop {
            let error = match self.read().await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => error,
            };
            if !attempts.next().await {
                return Err(error);
            }
            tracing::debug!(self.file, "resuming a download: {error:#}");
            let response = request(&self.s3, &self.file, self.delivered_bytes).await?;
            ensure!(
                response.headers().get(ETAG) == self.etag.as_ref(),
                "the object was replaced during the download"
            );
            // HTTP allows a server to ignore the range and send everything.
            let is_partial = response.status() == StatusCode::PARTIAL_CONTENT;
            self.repeated_bytes = if is_partial { 0 } else { self.delivered_bytes };
            self.body = response.into_body();
        }
    }

    async fn read(&mut self) -> Result<Option<Bytes>> {
        while let Some(frame) = with_timeout(async { Ok(self.body.frame().await) }).await? {
            let Ok(mut chunk) = frame.map_err(|error| with_cause(&error))?.into_data() else {
                continue;
            };
            let n_skipped = self.repeated_bytes.min(chunk.len() as u64);
            self.repeated_bytes -= n_skipped;
            chunk.advance(n_skipped as usize);
            if !chunk.is_empty() {
                self.delivered_bytes += chunk.len() as u64;
                return Ok(Some(chunk));
            }
        }
        Ok(None)
    }
}
