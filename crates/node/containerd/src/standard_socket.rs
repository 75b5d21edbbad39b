//! Offers containerd's socket at the standard path, where add-ons look for it.
//!
//! The node itself does not use that path, so a containerd that is installed later can take it over
//! without harm. The path is a hard link, because pods also mount the whole directory.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::{Error, cannot};
use crate::host::Host;
use crate::paths::{self, Paths};

/// Exists in a node's directory in `/run` once the node has used the standard paths.
const MARKER: &str = "uses-standard-paths";

fn path(host: &Host) -> PathBuf {
    host.standard_dir().join("containerd.sock")
}

/// Whether nothing listens at a path.
fn is_free(socket: &Path) -> bool {
    let is_unused = |error: io::Error| {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused)
    };
    UnixStream::connect(socket).is_err_and(is_unused)
}

/// Links the socket of a running containerd, unless the path is in use.
pub(crate) fn claim(paths: &Paths, host: &Host) -> Result<(), Error> {
    paths::write(&paths.run.join(MARKER), "")?;
    let link = path(host);
    if !is_free(&link) {
        return Ok(());
    }
    paths::remove(&link)?;
    fs::create_dir_all(host.standard_dir())
        .and_then(|()| fs::hard_link(paths.socket(), &link))
        .map_err(cannot("create", &link))
}

/// Removes the standard sockets of a containerd that has ended.
pub(crate) fn release(paths: &Paths, host: &Host) -> Result<(), Error> {
    if !paths.run.join(MARKER).exists() {
        return Ok(());
    }
    let nri = host.standard_nri_socket();
    for socket in [&path(host), &nri].into_iter().filter(|socket| is_free(socket)) {
        paths::remove(socket)?;
    }
    // A directory with other files stays.
    let _ = nri.parent().map(fs::remove_dir);
    Ok(())
}
