//! Parses certificates and keys as `openssl` writes them.

use std::process::Command;

use rustls::SignatureScheme;

use super::*;

const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const P521: &str = "ec -pkeyopt ec_paramgen_curve:P-521";

struct Folder(tempfile::TempDir);

impl Folder {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn openssl(&self, arguments: &str) -> String {
        let mut command = Command::new("openssl");
        let output = command.args(arguments.split(' ')).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// A certificate for `a.test`, and its key, which is also in the file `key`.
    fn self_signed(&self, key: &str) -> (String, String) {
        let request =
            format!("req -x509 -nodes -days 2 -subj /CN=A.test -keyout key -newkey {key}");
        (self.openssl(&request), self.openssl("pkey -in key"))
    }
}

fn parse(chain: &str, key: &str) -> Parsed {
    TlsCertificate::from_pem(chain.as_bytes(), key.as_bytes())
}

#[test]
fn each_kind_of_key_is_loaded_in_each_format_and_must_match() {
    let folder = Folder::new();
    let (other_chain, other_key) = folder.self_signed(P521);
    for kind in ["rsa:2048", P256, "ec -pkeyopt ec_paramgen_curve:P-384", P521, "ed25519"] {
        let (chain, key) = folder.self_signed(kind);
        assert!(parse(&chain, &key).unwrap().covers("a.test"), "{kind}");
        if kind != "ed25519" {
            parse(&chain, &folder.openssl("pkey -in key -traditional")).expect(kind);
        }
        assert_eq!(parse(&chain, &other_key).err(), Some(Error::KeyMismatch), "{kind}");
        assert_eq!(parse(&other_chain, &key).err(), Some(Error::KeyMismatch), "{kind}");
    }
}

#[test]
fn openssl_verifies_signatures_of_p521_keys() {
    let folder = Folder::new();
    let (chain, key) = folder.self_signed(P521);
    let key = parse(&chain, &key).unwrap().key;
    assert!(key.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).is_none());
    let signer = key.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP521_SHA512]).unwrap();
    std::fs::write(folder.0.path().join("text"), "hello").unwrap();
    std::fs::write(folder.0.path().join("signature"), signer.sign(b"hello").unwrap()).unwrap();
    let verdict = folder.openssl("dgst -sha512 -prverify key -signature signature text");
    assert_eq!(verdict.trim(), "Verified OK");
}

#[test]
fn certificate_without_extensions_is_for_its_common_name() {
    let folder = Folder::new();
    folder.openssl(&format!("req -nodes -subj /CN=v1.test -keyout key -out csr -newkey {P256}"));
    let chain = folder.openssl("x509 -req -in csr -signkey key");
    let certificate = parse(&chain, &folder.openssl("pkey -in key")).unwrap();
    assert_eq!(certificate.names, [Host::from_ingress("v1.test")]);
}

#[test]
fn byte_order_marks_carriage_returns_and_parameters_are_skipped() {
    let folder = Folder::new();
    let key = folder.openssl("ecparam -name prime256v1 -genkey");
    assert!(key.starts_with("-----BEGIN EC PARAMETERS"));
    std::fs::write(folder.0.path().join("key"), &key).unwrap();
    let chain = folder.openssl("req -x509 -subj /CN=a.test -key key");
    let edited = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
    assert_eq!(parse(&edited(&chain).repeat(2), &edited(&key)).unwrap().key.cert.len(), 2);
}

#[test]
fn errors_name_their_cause() {
    let folder = Folder::new();
    let (chain, key) = folder.self_signed("rsa:1024");
    let encrypted =
        |format| folder.openssl(&format!("pkey -in key -aes128 -passout pass:word{format}"));
    let garbage = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    assert_eq!(parse(&chain, &key).err(), Some(Error::RsaKeySize(1024)));
    assert_eq!(parse(&chain, &encrypted("")).err(), Some(Error::EncryptedKey));
    assert_eq!(parse(&chain, &encrypted(" -traditional")).err(), Some(Error::EncryptedKey));
    assert_eq!(parse(&chain, &chain).err(), Some(Error::NoKey));
    assert_eq!(parse(&key, &key).err(), Some(Error::NoCertificate));
    assert_eq!(parse(garbage, &key).err(), Some(Error::InvalidCertificate));
    let (chain, _) = folder.self_signed("ec -pkeyopt ec_paramgen_curve:secp256k1");
    let key = folder.openssl("pkey -in key -traditional");
    assert_eq!(parse(&chain, &key).err(), Some(Error::UnsupportedKey));
}

#[test]
fn uncovered_hosts_and_dates_are_problems() {
    let folder = Folder::new();
    let (chain, key) = folder.self_signed(&format!("{P256} -addext subjectAltName=DNS:*.b.test"));
    let parsed = parse(&chain, &key);
    let hosts = ["x.b.test", "*.b.test", "", "a.test", "y.x.b.test"].map(Host::from_ingress);
    assert_eq!(problem("web", &parsed, &hosts[..3]), None);
    assert_eq!(
        problem("web", &parsed, &hosts).unwrap().message,
        "the certificate in the TLS Secret web is not valid for \"a.test\", \"y.x.b.test\". It is \
         valid for \"*.b.test\"."
    );
    let certificate = parsed.unwrap();
    let at = |now_ms| certificate.date_problem("web", now_ms).map(|problem| problem.message);
    let warned_ms = certificate.not_after_ms - certificate.warning_period_ms();
    assert_eq!(at(warned_ms), None);
    assert!(at(warned_ms + 1).unwrap().contains("has not been renewed"));
    assert!(at(certificate.not_after_ms).unwrap().contains("has not been renewed"));
    assert!(at(certificate.not_after_ms + 1).unwrap().contains("expired at"));
    assert!(at(certificate.not_before_ms - 1).unwrap().contains("not valid before"));
}
