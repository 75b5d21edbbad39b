//! Finds the machine's certificate authorities where Go does: in one bundle, and in the files of
//! some folders.
//!
//! `SSL_CERT_FILE` replaces the bundle and `SSL_CERT_DIR` the folders.
//! `rustls_native_certs::load_native_certs` would drop both defaults as soon as one variable is
//! set, so that adding a private authority would remove the public ones.

use std::path::{Path, PathBuf};
use std::sync::Once;

use rustls::pki_types::CertificateDer;
use rustls_native_certs::load_certs_from_paths;

/// The first of these that exists is the bundle.
const BUNDLES: [&str; 5] = [
    // Debian, Ubuntu, Arch
    "/etc/ssl/certs/ca-certificates.crt",
    // RHEL, Fedora, Amazon Linux
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    // openSUSE, SLES
    "/etc/ssl/ca-bundle.pem",
    // Alpine
    "/etc/ssl/cert.pem",
];
const FOLDERS: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// Reads the certificates of the system below `root`. It fails if there are none.
pub(crate) fn load(
    root: &Path,
    var: impl Fn(&str) -> Option<String>,
) -> Result<Vec<CertificateDer<'static>>, String> {
    let existing = |path: &&str| Some(root.join(&path[1..])).filter(|path| path.exists());
    let bundle = match var("SSL_CERT_FILE") {
        Some(file) => Some(PathBuf::from(file)),
        None => BUNDLES.iter().find_map(existing),
    };
    let folders: Vec<PathBuf> = match var("SSL_CERT_DIR") {
        Some(list) => std::env::split_paths(&list).collect(),
        None => FOLDERS.iter().filter_map(existing).collect(),
    };
    let mut found = load_certs_from_paths(bundle.as_deref(), None);
    for folder in folders.iter().filter(|it| !it.as_os_str().is_empty()) {
        let in_folder = load_certs_from_paths(None, Some(folder));
        found.certs.extend(in_folder.certs);
        found.errors.extend(in_folder.errors);
    }
    if found.certs.is_empty() {
        let cause = found.errors.first().map(|error| format!(" ({error})"));
        return Err(format!(
            "this machine has no certificate authorities{}. Install the package ca-certificates, \
             or set SSL_CERT_FILE to the path of a PEM file.",
            cause.unwrap_or_default()
        ));
    }
    if let Some(error) = found.errors.first() {
        static WARNING: Once = Once::new();
        WARNING.call_once(
            || tracing::warn!(%error, "skipping some of the machine's certificate authorities"),
        );
    }
    // The folders usually repeat the bundle.
    found.certs.sort_unstable_by(|a, b| a[..].cmp(&b[..]));
    found.certs.dedup();
    Ok(found.certs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::variables;

    fn write_certificate(path: &Path) -> CertificateDer<'static> {
        let generated = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap();
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, generated.cert.pem()).unwrap();
        generated.cert.der().clone()
    }

    #[test]
    fn authorities_of_each_distribution_are_found() {
        for path in [
            "etc/ssl/certs/ca-certificates.crt",
            "etc/ssl/certs/3513523f.0",
            "etc/pki/tls/certs/ca-bundle.crt",
            "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
            "etc/ssl/ca-bundle.pem",
            "etc/ssl/cert.pem",
        ] {
            let root = tempfile::tempdir().unwrap();
            let certificate = write_certificate(&root.path().join(path));
            assert_eq!(load(root.path(), |_| None), Ok(vec![certificate]), "{path}");
        }
    }

    #[test]
    fn each_variable_replaces_only_its_own_default() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name).display().to_string();
        let names = ["etc/ssl/cert.pem", "etc/ssl/certs/a", "own.pem", "own/b"];
        let certificates = names.map(|name| write_certificate(path(name).as_ref()));
        let trusted = |pairs: &[(&str, &str)]| {
            let found = load(root.path(), variables(pairs)).unwrap();
            certificates.each_ref().map(|it| found.contains(it))
        };
        let file = path("own.pem");
        let folders = format!("{}:{}", path("none"), path("own"));
        let file = ("SSL_CERT_FILE", &*file);
        let folders = ("SSL_CERT_DIR", &*folders);
        assert_eq!(trusted(&[]), [true, true, false, false]);
        assert_eq!(trusted(&[file]), [false, true, true, false]);
        assert_eq!(trusted(&[folders]), [true, false, false, true]);
        assert_eq!(trusted(&[file, folders]), [false, false, true, true]);
    }

    #[test]
    fn missing_bundle_is_named() {
        let root = tempfile::tempdir().unwrap();
        let error = load(root.path(), variables(&[("SSL_CERT_FILE", "/no/such.pem")])).unwrap_err();
        assert!(error.contains("/no/such.pem"), "{error}");
    }
}
