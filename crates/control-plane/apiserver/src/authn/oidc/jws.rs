//! Verifies signed tokens in compact form (RFC 7515) with the public keys of a JSON Web Key Set
//! (RFC 7517).
//!
//! Only asymmetric algorithms are accepted, and keys that a token names or carries itself are never
//! used.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde::Deserialize;
use serde_json::Value;

use super::Rejection;

/// The longest token that is parsed. Tokens that list hundreds of groups have about 16 KiB.
const TOKEN_BYTES: usize = 128 * 1024;
/// Maximum number of keys of one provider. A token without a key id is tried with each.
const KEYS: usize = 100;

/// A parsed token. Its claims cannot be trusted before `verify` has succeeded.
pub(super) struct Token<'a> {
    header: Header,
    pub(super) claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that a verifier must understand. None is implemented.
    crit: Option<Value>,
}

/// A provider's public key.
pub(super) struct Key {
    id: Option<String>,
    /// The only algorithm that it may be used with, if the provider names one.
    algorithm: Option<String>,
    material: Material,
}

enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// An uncompressed point. Its length determines the curve, which ring checks against the
    /// algorithm.
    Ec(Vec<u8>),
}

#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static RsaParameters),
    Ec(&'static EcdsaVerificationAlgorithm),
}

impl Algorithm {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Ec(&signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Ec(&signature::ECDSA_P384_SHA384_FIXED),
            _ => return None,
        })
    }
}

impl<'a> Token<'a> {
    pub(super) fn parse(token: &'a str) -> Option<Self> {
        if token.len() > TOKEN_BYTES {
            return None;
        }
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let header: Header = serde_json::from_slice(&decode(header)?).ok()?;
        if header.crit.is_some() {
            return None;
        }
        Some(Self {
            header,
            claims: serde_json::from_slice(&decode(claims)?).ok()?,
            signed,
            signature: decode(signature)?,
        })
    }

    /// Checks that one of the keys signed the token.
    pub(super) fn verify(&self, keys: &[Key]) -> Result<(), Rejection> {
        let Header { alg, kid, .. } = &self.header;
        let algorithm = Algorithm::named(alg)
            .ok_or_else(|| Rejection::Algorithm(alg.chars().take(16).collect()))?;
        if keys.is_empty() {
            return Err(Rejection::NoKeys);
        }
        let is_signed = keys
            .iter()
            .filter(|key| kid.is_none() || key.id == *kid)
            .filter(|key| key.algorithm.as_ref().is_none_or(|only| only == alg))
            .any(|key| key.signed(algorithm, self.signed.as_bytes(), &self.signature));
        is_signed.then_some(()).ok_or(Rejection::Signature)
    }
}

impl Key {
    /// The signing keys of a key set. Others, such as encryption keys, are skipped.
    pub(super) fn all(key_set: &Value) -> Vec<Self> {
        let keys = key_set["keys"].as_array().into_iter().flatten();
        keys.filter_map(Self::parse).take(KEYS).collect()
    }

    fn parse(jwk: &Value) -> Option<Self> {
        if jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let bytes = |name: &str| decode(jwk[name].as_str()?.trim_end_matches('='));
        // Some providers keep the sign byte of a number, which ring rejects.
        let number = |name| Some(bytes(name)?.into_iter().skip_while(|b| *b == 0).collect());
        let material = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => {
                Material::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? })
            }
            ("EC", Some("P-256" | "P-384")) => {
                Material::Ec([vec![4], bytes("x")?, bytes("y")?].concat())
            }
            _ => return None,
        };
        Some(Self {
            id: jwk["kid"].as_str().map(str::to_owned),
            algorithm: jwk["alg"].as_str().map(str::to_owned),
            material,
        })
    }

    fn signed(&self, algorithm: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match (&self.material, algorithm) {
            (Material::Rsa(key), Algorithm::Rsa(parameters)) => {
                key.verify(parameters, message, signature).is_ok()
            }
            (Material::Ec(point), Algorithm::Ec(curve)) => {
                let key = UnparsedPublicKey::new(curve, point);
                key.verify(message, signature).is_ok()
            }
            _ => false,
        }
    }
}

fn decode(part: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(part).ok()
}
