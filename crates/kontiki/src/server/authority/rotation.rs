//! Replaces the cluster's authorities while all connections keep working.
//!
//! ```text
//!           trusted      signs
//! (before)  old          old
//! trust     old, new     old     everybody learns of the new ones
//! sign      new, old     new     everybody gets a new certificate
//! retire    new          new     who did not, has to join again
//! ```
//! What clients are shown stays signed by the old ones until they retire, for users and running pods learn last.
//!
//! A step is one setting in the replicated state, which each replica brings its key folder in line with, also one that was
//! away. The setting holds keys, as each replica's key folder and each snapshot do; the API does not show it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use kontiki_base::status::{Reason, Status};
use kontiki_consensus::{Consensus, Lane};
use kontiki_state::command::CONFIGURATION;
use kontiki_state::{Header, Key, Op, OpResult, Precondition, Proposal, Revision, Snapshot};
use serde::{Deserialize, Serialize};

use crate::pki::{API_CA_NAME, Authority, FRONT_PROXY_CA_NAME, PEER_CA_NAME, first_pem};

/// The setting.
const NAME: &str = "authorities";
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

    /// Creates new authorities in addition to those in `files`.
    fn begin(files: &BTreeMap<String, String>) -> Result<Self> {
        let (mut files, mut next) = (files.clone(), BTreeMap::new());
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
    fn next(self, files: &BTreeMap<String, String>) -> Result<Self> {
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
            Step::Sign => Ok(Self {
                step: Step::Retire,
                files: certs(|pem| first_pem(pem).to_owned())?,
                next: BTreeMap::new(),
            }),
            Step::Retire => Self::begin(files),
        }
    }
}

/// Proposes the next step.
pub async fn advance(
    consensus: &Consensus,
    files: &BTreeMap<String, String>,
) -> Result<Step, Status> {
    let snapshot = consensus.store().snapshot();
    let next = match Rotation::of(&snapshot) {
        None => Rotation::begin(files),
        Some(last) => last.next(files),
    };
    let next = next.map_err(|error| Status::internal(format!("{error:#}")))?;
    let bytes = Bytes::from(serde_json::to_vec(&next).unwrap_or_default());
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
    use crate::pki::{Pair, Subject, first_der, is_signed_by};

    fn authority(files: &BTreeMap<String, String>) -> Authority {
        let pair = Pair {
            cert_pem: files["api-ca.crt"].clone(),
            key_pem: files["api-ca.key"].clone(),
        };
        Authority::from_pair(pair).unwrap()
    }

    #[test]
    fn each_certificate_is_good_under_the_authorities_of_the_next_step() {
        let mut files = BTreeMap::new();
        for (file, name) in AUTHORITIES {
            let pair = Authority::generate(name).unwrap().pair().clone();
            files.insert(format!("{file}.crt"), pair.cert_pem);
            files.insert(format!("{file}.key"), pair.key_pem);
        }
        let old = authority(&files).issue(&Subject::node("n1")).unwrap();
        let old = first_der(&old.cert_pem).unwrap();
        let first = files["api-ca.crt"].clone();
        let n_certs = |rotation: &Rotation| rotation.files["api-ca.crt"].matches("BEGIN").count();

        let trust = Rotation::begin(&files).unwrap();
        assert_eq!((trust.step, n_certs(&trust)), (Step::Trust, 2));
        assert!(is_signed_by(&old, &trust.files["api-ca.crt"]).unwrap());
        let signed = authority(&trust.files).issue(&Subject::node("n1")).unwrap();
        assert!(is_signed_by(&first_der(&signed.cert_pem).unwrap(), &first).unwrap());

        let sign = trust.next(&files).unwrap();
        assert_eq!((sign.step, n_certs(&sign)), (Step::Sign, 2));
        assert!(
            sign.files["api-ca.crt"].ends_with(&first),
            "the old one is trusted"
        );
        let new = authority(&sign.files).issue(&Subject::node("n1")).unwrap();
        let new = first_der(&new.cert_pem).unwrap();
        assert!(!is_signed_by(&new, &first).unwrap());

        let retire = sign.next(&files).unwrap();
        assert_eq!((retire.step, n_certs(&retire)), (Step::Retire, 1));
        assert!(is_signed_by(&new, &retire.files["api-ca.crt"]).unwrap());
        assert!(!is_signed_by(&old, &retire.files["api-ca.crt"]).unwrap());
        let again = retire.clone().next(&retire.files).unwrap();
        assert_eq!(again.step, Step::Trust, "a next rotation begins");
    }
}
