//! Signs TLS handshakes with a key on the curve P-521, which ring lacks.

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::{Signature, VerifyingKey};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

#[derive(Debug, Clone)]
pub(super) struct P521Key(p521::ecdsa::SigningKey);

impl P521Key {
    /// Accepts PKCS#8 and SEC1.
    pub(super) fn from_der(der: &PrivateKeyDer<'_>) -> Option<Self> {
        p521::SecretKey::from_der(der.secret_der()).ok().map(|key| Self(key.into()))
    }

    /// Whether a point in SEC1's encoding is this key's public key.
    pub(super) fn matches(&self, point: &[u8]) -> bool {
        VerifyingKey::from_sec1_bytes(point).is_ok_and(|public| public == *self.0.verifying_key())
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        if offered.contains(&SCHEME) { Some(Box::new(self.clone())) } else { None }
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signature: Signature =
            self.0.try_sign(message).map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}
