//! The steps that replace the cluster's certificate authorities while all connections keep working.
//!
//! ```text
//!           trusted      signs
//! (before)  old          old
//! trust     old, new     old     every machine learns the new authorities
//! sign      new, old     new     every machine gets a new certificate
//! retire    new          new     a machine that did not has to join again
//! ```
//! The key of ServiceAccount tokens is replaced in the same steps. The key directory only holds the
//! one that signs.
//!
//! Server certificates stay with the old authority until it is retired, because users and running
//! pods learn the new one last.
//!
//! The latest step is a setting in the replicated state, to which each replica syncs its key
//! directory, even after downtime. The setting contains private keys, as the key directories and
//! snapshots do; the API does not expose it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::{
    API_CA_NAME, Authority, CertKeyPair, FRONT_PROXY_CA_NAME, PEER_CA_NAME, TOKEN_KEY, first_pem,
};

/// The entry of `Rotation::files` with the token key that is being replaced. Replicas do not write
/// it to their key folders.
const OLD_TOKEN_KEY: &str = "sa-old.key";
/// The file stem and the common name of each authority.
const AUTHORITIES: [(&str, &str); 3] =
    [("api-ca", API_CA_NAME), ("peer-ca", PEER_CA_NAME), ("front-proxy-ca", FRONT_PROXY_CA_NAME)];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// New authorities are trusted beside the old ones.
    Trust,
    /// The new authorities sign.
    Sign,
    /// The old authorities are no longer trusted.
    Retire,
}

impl Step {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Trust => "trust",
            Self::Sign => "sign",
            Self::Retire => "retire",
        }
    }
}

/// The latest step of a rotation, with the resulting keys.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub step: Step,
    /// The contents of each replica's key directory.
    pub files: BTreeMap<String, String>,
    /// Keys of the new authorities until they sign.
    next: BTreeMap<String, String>,
}

impl Rotation {
    /// The key that signs ServiceAccount tokens, and the others that verify them.
    pub fn token_keys(&self) -> Option<(&str, Vec<&str>)> {
        let signing = self.files.get(TOKEN_KEY)?;
        let other = match self.step {
            Step::Trust => self.next.get(TOKEN_KEY),
            Step::Sign => self.files.get(OLD_TOKEN_KEY),
            Step::Retire => None,
        };
        Some((signing, other.map(String::as_str).into_iter().collect()))
    }

    /// Creates new authorities in addition to those in `files`, and optionally a new token key.
    pub fn begin(files: &BTreeMap<String, String>, replaces_token_key: bool) -> Result<Self> {
        let mut files = files.clone();
        let mut next = BTreeMap::new();
        if replaces_token_key {
            let old = files.get(TOKEN_KEY).context("the token key is missing")?;
            files.insert(OLD_TOKEN_KEY.to_owned(), old.clone());
            next.insert(TOKEN_KEY.to_owned(), crate::generate_key()?);
        }
        for (file, common_name) in AUTHORITIES {
            let new = Authority::generate(common_name)?;
            let old = files.get_mut(&format!("{file}.crt")).context("a CA is missing")?;
            *old = format!("{}{}", first_pem(old), new.cert_pem());
            next.insert(format!("{file}.key"), new.pair().key_pem.clone());
        }
        Ok(Self { step: Step::Trust, files, next })
    }

    /// The step after this one. `files` are the keys that are in use.
    pub fn next(self, files: &BTreeMap<String, String>, replaces_token_key: bool) -> Result<Self> {
        let certs = |change: fn(&str) -> String| {
            let mut files = self.files.clone();
            for (file, _) in AUTHORITIES {
                let pem = files.get_mut(&format!("{file}.crt")).context("a CA is missing")?;
                *pem = change(pem);
            }
            anyhow::Ok(files)
        };
        match self.step {
            Step::Trust => {
                let mut files = certs(|pem| {
                    let old = first_pem(pem);
                    format!("{}{old}", &pem[old.len()..])
                })?;
                files.extend(self.next.clone());
                Ok(Self::without_next_keys(Step::Sign, files))
            }
            Step::Sign => {
                let mut files = certs(|pem| first_pem(pem).to_owned())?;
                files.remove(OLD_TOKEN_KEY);
                Ok(Self::without_next_keys(Step::Retire, files))
            }
            Step::Retire => Self::begin(files, replaces_token_key),
        }
    }

    /// Signs the authorities in `files` again with valid dates. Machines adopt the result like the
    /// last step of a rotation.
    pub fn redate(last: Option<&Self>, mut files: BTreeMap<String, String>) -> Result<Self> {
        ensure!(
            last.is_none_or(|last| last.step == Step::Retire),
            "a rotation is in progress. Finish it with `kontiki certificates rotate`."
        );
        for (file, _) in AUTHORITIES {
            let cert = format!("{file}.crt");
            let key = format!("{file}.key");
            let read = |name| files.get(name).cloned().context("a CA is missing");
            let pair = CertKeyPair { cert_pem: read(&cert)?, key_pem: read(&key)? };
            files.insert(cert, Authority::from_pair(pair)?.redated()?.cert_pem);
        }
        Ok(Self::without_next_keys(Step::Retire, files))
    }

    fn without_next_keys(step: Step, files: BTreeMap<String, String>) -> Self {
        let next = BTreeMap::new();
        Self { step, files, next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Subject, first_der, is_signed_by};

    fn authority(files: &BTreeMap<String, String>) -> Authority {
        let pair = CertKeyPair {
            cert_pem: files["api-ca.crt"].clone(),
            key_pem: files["api-ca.key"].clone(),
        };
        Authority::from_pair(pair).unwrap()
    }

    #[test]
    fn certificates_stay_valid_across_one_rotation_step() {
        let mut files = BTreeMap::from([(TOKEN_KEY.to_owned(), "old".to_owned())]);
        for (file, name) in AUTHORITIES {
            let pair = Authority::generate(name).unwrap().pair().clone();
            files.insert(format!("{file}.crt"), pair.cert_pem);
            files.insert(format!("{file}.key"), pair.key_pem);
        }
        let old = authority(&files).issue(&Subject::node("n1")).unwrap();
        let old = first_der(&old.cert_pem).unwrap();
        let first = files["api-ca.crt"].clone();
        let n_certs = |rotation: &Rotation| rotation.files["api-ca.crt"].matches("BEGIN").count();

        let trust = Rotation::begin(&files, true).unwrap();
        let new_key = trust.next[TOKEN_KEY].clone();
        assert_eq!(trust.token_keys(), Some(("old", vec![&*new_key])));
        assert_eq!((trust.step, n_certs(&trust)), (Step::Trust, 2));
        assert!(is_signed_by(&old, &trust.files["api-ca.crt"]).unwrap());
        let signed = authority(&trust.files).issue(&Subject::node("n1")).unwrap();
        assert!(is_signed_by(&first_der(&signed.cert_pem).unwrap(), &first).unwrap());

        let sign = trust.next(&files, true).unwrap();
        assert_eq!(sign.token_keys(), Some((&*new_key, vec!["old"])));
        assert_eq!((sign.step, n_certs(&sign)), (Step::Sign, 2));
        assert!(sign.files["api-ca.crt"].ends_with(&first), "the old one is trusted");
        let new = authority(&sign.files).issue(&Subject::node("n1")).unwrap();
        let new = first_der(&new.cert_pem).unwrap();
        assert!(!is_signed_by(&new, &first).unwrap());

        let retire = sign.next(&files, true).unwrap();
        assert_eq!(retire.token_keys(), Some((&*new_key, Vec::new())));
        assert_eq!((retire.step, n_certs(&retire)), (Step::Retire, 1));
        assert!(is_signed_by(&new, &retire.files["api-ca.crt"]).unwrap());
        assert!(!is_signed_by(&old, &retire.files["api-ca.crt"]).unwrap());
        let again = retire.clone().next(&retire.files, true).unwrap();
        assert_eq!(again.step, Step::Trust, "a new rotation begins");
    }
}
