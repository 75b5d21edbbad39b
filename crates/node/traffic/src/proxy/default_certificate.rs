//! Keeps the proxy's default certificate up to date with its files, which a tool such as certbot
//! may renew.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kontiki_ingress::{CertificateError, Proxy};
use serde::{Deserialize, Serialize};

const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The most bytes that are read from a file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A certificate chain and its private key, in PEM format. Both may be in one file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CertificateFiles {
    pub chain: PathBuf,
    pub key: PathBuf,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to read {}: {}", .0.display(), .1)]
    Read(PathBuf, io::Error),
    #[error("{0}")]
    Invalid(CertificateError),
}

impl CertificateFiles {
    /// Fails if the files cannot be used.
    pub fn check(&self) -> Result<(), Error> {
        self.load_into(&Proxy::default())
    }

    /// Loads the files at once, and returns the task that reloads them periodically. While they are
    /// invalid, for example when only one of the two has been renewed, the last valid certificate
    /// stays in use.
    pub(super) fn follow(self, proxy: Proxy) -> impl Future<Output = ()> {
        let mut loaded = self.load_into(&proxy);
        async move {
            let mut was_valid = true;
            loop {
                if was_valid && let Err(error) = &loaded {
                    tracing::warn!(%error, "failed to load the default certificate for Ingresses");
                }
                was_valid = loaded.is_ok();
                tokio::time::sleep(RELOAD_INTERVAL).await;
                let files = self.clone();
                let proxy = proxy.clone();
                match tokio::task::spawn_blocking(move || files.load_into(&proxy)).await {
                    Ok(reloaded) => loaded = reloaded,
                    Err(_) => return,
                }
            }
        }
    }

    /// Returns the chain and the key.
    pub fn read(&self) -> Result<(Vec<u8>, Vec<u8>), Error> {
        Ok((read(&self.chain)?, read(&self.key)?))
    }

    fn load_into(&self, proxy: &Proxy) -> Result<(), Error> {
        let (chain, key) = self.read()?;
        proxy.set_default_certificate(&chain, &key).map_err(Error::Invalid)
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
        .map_err(|error| Error::Read(path.to_owned(), error))?;
    Ok(bytes)
}
