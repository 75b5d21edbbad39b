//! Detects changes of the machine's CA certificates. containerd reads them only once, so it has to
//! be restarted after a change.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::File;
use std::path::PathBuf;

use crate::{archive, paths};

/// The bundles that Go's `crypto/x509` reads, unless `SSL_CERT_FILE` is set.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The directories that Go's `crypto/x509` also reads, unless `SSL_CERT_DIR` is set.
const DIRECTORIES: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// The hashes of the CA files that containerd trusts when it runs with these environment variables.
/// Like containerd, this skips files that cannot be read.
pub(crate) fn hashes(environment: &BTreeMap<String, OsString>) -> BTreeSet<String> {
    let variable = |name: &str| environment.get(name).filter(|it| !it.is_empty()).cloned();
    let mut files = match variable("SSL_CERT_FILE") {
        Some(file) => vec![PathBuf::from(file)],
        None => BUNDLES.map(PathBuf::from).into(),
    };
    let directories = variable("SSL_CERT_DIR").unwrap_or_else(|| DIRECTORIES.into());
    files.extend(std::env::split_paths(&directories).flat_map(|dir| paths::list(&dir)));
    files.retain(|path| path.is_file());
    files.iter().filter_map(|path| File::open(path).and_then(archive::sha256).ok()).collect()
}
