//! Replaces the cluster's authorities while all connections keep working.
//!
//! ```text
//!           trusted      signs
//! (before)  old          old
//! trust     old, new     old     everybody learns of the new ones
//! sign      new, old     new     everybody gets a new certificate
//! retire    new          new     who did not, has to join again
//! ```
//! The key of ServiceAccount tokens is replaced in the same steps. The key folder only has the one that signs.
//!
//! What clients are shown stays signed by the old ones until they retire, for users and running pods learn last.
//!
//! A step is one setting in the replicated state, which each replica brings its key folder in line with, also one that was
//! away. The setting holds keys, as each replica's key folder and each snapshot do; the API does not show it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::Consensus;
use kontiki_replication::Lane;
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, Key, Op, OpResult, Precondition, Proposal, Revision, Snapshot};
use serde::{Deserialize, Serialize};

use crate::pki::{
    self, API_CA_NAME, Authority, FRONT_PROXY_CA_NAME, PEER_CA_NAME, Pair, TOKEN_KEY, first_pem,
};

/// The setting.
const NAME: &str = "authorities";
/// The entry of `Rotation::files` with the token key that is being replaced. Replicas do not write it to their key folders.
const OLD_TOKEN_KEY: &str = "sa-old.key";
/// The authorities, by their files, with their common names.
const AUTHORITIES: [(&str, &str); 3] = [
    ("api-ca", API_CA_NAME),
    ("peer-ca", PEER_CA_NAME),
    ("front-proxy-ca", FRONT_PROXY_CA_NAME),
];

/// How far a rotation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// New authorities are trusted beside the old ones.
    Trust,
    /// They sign.
    Sign,
    /// The old ones are forgotten.
    Retire,
}

impl Step {
    /// The word for it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Trust => "trust",
            Self::Sign => "sign",
            Self::Retire => "retire",
        }
    }
}

/// The last step of a rotation, and what follows from it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The step.
    pub step: Step,
    /// Files of each replica's key folder.
    pub files: BTreeMap<String, String>,
    /// Keys of the new authorities until they sign.
    next: BTreeMap<String, String>,
}

impl Rotation {
    /// The last one of this state.
    pub fn of(snapshot: &Snapshot) -> Option<Self> {
        let stored = snapshot.find(CONFIGURATION, "", NAME)?;
        let read = serde_json::from_slice(&stored.bytes());
        read.inspect_err(
            |error| tracing::error!(%error, "the stored authorities cannot be decoded"),
        )
        .ok()
    }

    /// When the last one was stored; 0 for never.
    pub fn revision(snapshot: &Snapshot) -> Revision {
        let stored = snapshot.find(CONFIGURATION, "", NAME);
        stored.map_or(0, |stored| stored.revision)
    }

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
    fn begin(files: &BTreeMap<String, String>, replaces_token_key: bool) -> Result<Self> {
        let (mut files, mut next) = (files.clone(), BTreeMap::new());
        if replaces_token_key {
            let old = files.get(TOKEN_KEY).context("the token key is missing")?;
            files.insert(OLD_TOKEN_KEY.to_owned(), old.clone());
            next.insert(TOKEN_KEY.to_owned(), pki::generate_key()?);
        }
        for (file, common_name) in AUTHORITIES {
            let new = Authority::generate(common_name)?;
            let old = files
                .get_mut(&format!("{file}.crt"))
                .context("an authority is missing")?;
            *old = format!("{}{}", first_pem(old), new.cert_pem());
            next.insert(format!("{file}.key"), new.pair().key_pem.clone());
        }
        Ok(Self {
            step: Step::Trust,
            files,
            next,
        })
    }

    /// The step after this one; `files` are those in force.
    fn next(self, files: &BTreeMap<String, String>, replaces_token_key: bool) -> Result<Self> {
        let certs = |change: fn(&str) -> String| {
            let mut files = self.files.clone();
            for (file, _) in AUTHORITIES {
                let pem = files
                    .get_mut(&format!("{file}.crt"))
                    .context("an authority is missing")?;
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
                Ok(Self {
                    step: Step::Sign,
                    files,
                    next: BTreeMap::new(),
                })
            }
            Step::Sign => {
                let mut files = certs(|pem| first_pem(pem).to_owned())?;
                files.remove(OLD_TOKEN_KEY);
                Ok(Self {
                    step: Step::Retire,
                    files,
                    next: BTreeMap::new(),
                })
            }
            Step::Retire => Self::begin(files, replaces_token_key),
        }
    }
}

/// Proposes the next step. If it begins a rotation, `replaces_token_key` decides whether that includes the token key.
pub async fn advance(
    consensus: &Consensus,
    files: &BTreeMap<String, String>,
    replaces_token_key: bool,
) -> Result<Step, Status> {
    let snapshot = consensus.store().snapshot();
    let next = match Rotation::of(&snapshot) {
        None => Rotation::begin(files, replaces_token_key),
        Some(last) => last.next(files, replaces_token_key),
    };
    let next = next.map_err(|error| Status::internal(format!("{error:#}")))?;
    propose(consensus, &snapshot, &next).await
}

/// Signs the certificates of the authorities in `files` again with valid dates. Everybody adopts them like the last step of a
/// rotation.
pub async fn redate(
    consensus: &Consensus,
    snapshot: &Snapshot,
    mut files: BTreeMap<String, String>,
) -> Result<()> {
    ensure!(
        Rotation::of(snapshot).is_none_or(|last| last.step == Step::Retire),
        "a rotation is in progress; finish it with `kontiki certificates rotate`"
    );
    for (file, _) in AUTHORITIES {
        let (cert, key) = (format!("{file}.crt"), format!("{file}.key"));
        let read = |name| files.get(name).cloned().context("an authority is missing");
        let pair = Pair {
            cert_pem: read(&cert)?,
            key_pem: read(&key)?,
        };
        files.insert(cert, Authority::from_pair(pair)?.redated()?.cert_pem);
    }
    let redated = Rotation {
        step: Step::Retire,
        files,
        next: BTreeMap::new(),
    };
    propose(consensus, snapshot, &redated).await?;
    Ok(())
}

/// Stores a step, unless another one has been stored since `snapshot`.
async fn propose(
    consensus: &Consensus,
    snapshot: &Snapshot,
    next: &Rotation,
) -> Result<Step, Status> {
    let bytes = Bytes::from(serde_json::to_vec(next).unwrap_or_default());
    let (key, header) = (Key::new(CONFIGURATION, "", NAME), Header::default());
    let op = match snapshot.get(&key) {
        None => Op::Create { key, header, bytes },
        Some(current) => Op::Update {
            key,
            pre: Precondition::revision(current.revision),
            header,
            bytes,
        },
    };
    let proposed = consensus.propose(Proposal::batch(vec![op]), Lane::System);
    let results = proposed.await.map_err(|error| {
        Status::new(
            Reason::ServiceUnavailable,
            format!("no step is taken: {error}"),
        )
    })?;
    if results.iter().all(OpResult::is_done) {
        return Ok(next.step);
    }
    let why = "somebody else takes a step at the same time";
    Err(Status::new(Reason::Conflict, why))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{Subject, first_der, is_signed_by};

    fn authority(files: &BTreeMap<String, String>) -> Authority {
        let pair = Pair {
            cert_pem: files["api-ca.crt"].clone(),
            key_pem: files["api-ca.key"].clone(),
        };
        Authority::from_pair(pair).unwrap()
    }

    #[test]
    fn each_certificate_is_good_under_the_authorities_of_the_next_step() {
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
        assert!(
            sign.files["api-ca.crt"].ends_with(&first),
            "the old one is trusted"
        );
        let new = authority(&sign.files).issue(&Subject::node("n1")).unwrap();
        let new = first_der(&new.cert_pem).unwrap();
        assert!(!is_signed_by(&new, &first).unwrap());

        let retire = sign.next(&files, true).unwrap();
        assert_eq!(retire.token_keys(), Some((&*new_key, Vec::new())));
        assert_eq!((retire.step, n_certs(&retire)), (Step::Retire, 1));
        assert!(is_signed_by(&new, &retire.files["api-ca.crt"]).unwrap());
        assert!(!is_signed_by(&old, &retire.files["api-ca.crt"]).unwrap());
        let again = retire.clone().next(&retire.files, true).unwrap();
        assert_eq!(again.step, Step::Trust, "a next rotation begins");
    }
}
