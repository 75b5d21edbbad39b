//! Revocation of client certificates, by name and without clocks.
//!
//! The serial number of a certificate contains the revision of the store at which it was issued. A
//! [`Record`] for a name voids all certificates of that name from before the record's own revision.
//! Records are written when an administrator revokes a name, and when a node joins, because the
//! machine that joins takes the name from any earlier one.
//!
//! Checking a certificate is one lookup in the local store. Signing certificates and writing
//! records happen elsewhere.

mod connections;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use kontiki_apimachinery::certificates::{GATEWAY_PREFIX, key_fingerprint, revision_of_serial};
use kontiki_apimachinery::time;
use kontiki_base::resources::ResourceId;
use kontiki_base::status::{Reason, Status};
use kontiki_state::{Header, Key, Object, Op, Precondition, Revision, Snapshot};
use serde::{Deserialize, Serialize};
use x509_parser::prelude::X509Certificate;

pub use self::connections::{OpenConnections, TrackedIo};
use crate::authn::{ClientCert, user_of_cert};
use crate::nodes::kubelets::KUBELET_CLIENT;
use crate::request::User;
use crate::server::ApiServer;

/// The resource under which records are stored. The API does not serve it.
pub const RESOURCE: &ResourceId = kontiki_base::resources::REVOCATIONS;
/// Prefix of the common name in a node's certificate.
pub const NODE_PREFIX: &str = "system:node:";
/// The path at which a gateway polls for [`Changes`]. The query is the revision up to which it has
/// seen all records.
pub const CHANGES_PATH: &str = "/kontiki/revocations";

/// Maximum number of records in one [`Changes`].
const CHANGES_PER_PAGE: usize = 1000;
/// The validity of a certificate without a revision starts this many seconds before it was issued.
const UNSTAMPED_BACKDATE_S: i64 = 300;

/// When and for which key a certificate was issued.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Issuance {
    revision: Option<Revision>,
    key: String,
}

impl Issuance {
    pub(crate) fn from_cert(cert: &X509Certificate<'_>) -> Self {
        Self {
            revision: revision_of_serial(cert.raw_serial()),
            key: key_fingerprint(&cert.public_key().subject_public_key.data),
        }
    }
}

impl ClientCert {
    /// The common name; `None` if the certificate is malformed.
    pub fn name(&self) -> Option<&str> {
        Some(&self.subject.as_ref()?.user.name)
    }

    /// Whether the subject is a member of a group.
    pub fn is_in(&self, group: &str) -> bool {
        self.subject.as_ref().is_some_and(|subject| subject.user.is_in(group))
    }

    /// The [`key_fingerprint`] of the certificate's key.
    pub fn key_fingerprint(&self) -> Option<&str> {
        Some(&self.subject.as_ref()?.issuance.key)
    }

    /// Whether the certificate's period of validity includes a moment.
    pub fn is_current(&self, now_unix_ms: u64) -> bool {
        let now = i64::try_from(now_unix_ms / 1000).unwrap_or(i64::MAX);
        let holder = self.subject.as_ref();
        holder.is_some_and(|holder| holder.validity.contains(&now))
    }

    /// Explains why a certificate that is not current is rejected.
    pub fn explain_dates(&self, now_unix_ms: u64) -> String {
        let Some(holder) = &self.subject else {
            return "the client certificate is malformed or has no common name".to_owned();
        };
        format!(
            "the client certificate of {:?} is valid from {} to {}, but the server's clock shows \
             {}. Correct the clock if it is wrong. Otherwise replace the certificate.",
            holder.user.name,
            date(*holder.validity.start()),
            date(*holder.validity.end()),
            time::rfc3339(now_unix_ms),
        )
    }
}

/// An administrator's revocation of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Revoked {
    /// When it happened, for messages only.
    pub unix_s: i64,
    /// The administrator's user name.
    pub by: String,
}

/// The join of the machine that holds a node's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Joined {
    /// The time of the join.
    pub unix_s: i64,
    /// The address that the machine joined from.
    pub address: String,
    /// The id of the join token.
    pub token_id: String,
    /// The revision of the name's last revocation before this join; 0 if there was none.
    pub revoked_revision: Revision,
}

/// Voids the earlier certificates of a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The common name of the certificates.
    pub name: String,
    /// The revision at which the record was written. The store sets it.
    pub revision: Revision,
    /// The uid of the stored object. The store sets it.
    #[serde(skip)]
    pub uid: String,
    /// The fingerprint of a key whose certificates stay valid.
    pub kept_key: Option<String>,
    /// The fingerprint of the key that held the name before. It cannot join again.
    pub previous_key: Option<String>,
    /// The last revocation of the name.
    pub revoked: Option<Revoked>,
    /// The last join under the name, unless a revocation followed it.
    pub joined: Option<Joined>,
}

impl Record {
    pub fn find(snapshot: &Snapshot, name: &str) -> Option<Arc<Self>> {
        snapshot.find(RESOURCE, "", name).map(|object| Self::decode(&object))
    }

    /// All records, sorted by name.
    pub fn all(snapshot: &Snapshot) -> impl Iterator<Item = Arc<Self>> {
        snapshot.list(RESOURCE, None, None).map(|object| Self::decode(&object))
    }

    fn decode(object: &Object) -> Arc<Self> {
        // A record that cannot be decoded still voids the earlier certificates.
        let Ok(record) = object.project(|object| {
            Ok::<_, std::convert::Infallible>(Self {
                name: object.key.name.to_string(),
                revision: object.revision,
                uid: object.header.uid.to_string(),
                ..serde_json::from_slice(&object.bytes()).unwrap_or_default()
            })
        });
        record
    }

    /// The operation that stores this record, on condition that `previous` is still the record of
    /// its name.
    pub fn replacing(&self, previous: Option<&Self>) -> Op {
        let key = Key::new(RESOURCE, "", self.name.as_str());
        // The store skips an update that changes nothing, but a repeated revocation needs a new
        // revision.
        let distinct =
            Self { revision: previous.map_or(0, |record| record.revision), ..self.clone() };
        let bytes = Bytes::from(serde_json::to_vec(&distinct).unwrap_or_default());
        // The store takes a create with the uid of the existing object for a repetition, so racing
        // creates need different ones.
        let uid = previous.map_or_else(|| key_fingerprint(&bytes), |record| record.uid.clone());
        let header = Header { uid: uid.into(), ..Header::default() };
        match previous {
            None => Op::Create { key, header, bytes },
            Some(previous) => {
                Op::Update { key, pre: Precondition::revision(previous.revision), header, bytes }
            }
        }
    }

    /// The revision of the name's last revocation; 0 if there was none. Join tokens from before it
    /// do not admit the name.
    pub fn revoked_revision(&self) -> Revision {
        let joined = self.joined.as_ref();
        joined.map_or(self.revision, |joined| joined.revoked_revision)
    }

    /// Whether this record voids a certificate.
    pub fn voids(&self, cert: &ClientCert) -> bool {
        let Some(holder) = cert.subject.as_ref().filter(|subject| subject.user.name == self.name)
        else {
            return false;
        };
        if self.kept_key.as_ref() == Some(&holder.issuance.key) {
            return false;
        }
        match (holder.issuance.revision, &self.joined) {
            (Some(issued), _) => issued < self.revision,
            // A replica that issues unstamped certificates admits machines without writing a
            // record, so only the date shows which of two joins came later. A revocation never
            // depends on the date.
            (None, Some(joined)) if self.revoked.is_none() => {
                holder.validity.start() + UNSTAMPED_BACKDATE_S <= joined.unix_s
            }
            (None, _) => true,
        }
    }

    /// Tells the holder of a voided certificate what happened and what to do.
    pub fn explain(&self) -> String {
        let node = self.name.strip_prefix(NODE_PREFIX);
        if let (Some(node), Some(joined)) = (node, &self.joined) {
            return format!(
                "the node name {node:?} belongs to another machine, which joined from {} at {}. \
                 To keep this machine in the cluster, give it another --node-name and a new join \
                 token.",
                joined.address,
                date(joined.unix_s),
            );
        }
        let (holder, advice) = match (node, self.name.strip_prefix(GATEWAY_PREFIX)) {
            (Some(node), _) => (format!("node {node:?}"), "The node needs a new join token"),
            (_, Some(name)) => (format!("gateway {name:?}"), "The gateway needs a new join token"),
            _ => (format!("user {:?}", self.name), "Ask an administrator for a new certificate"),
        };
        let when = self
            .revoked
            .as_ref()
            .map_or_else(String::new, |revoked| format!(" at {}", date(revoked.unix_s)));
        format!("the certificate of {holder} was revoked{when}. {advice}.")
    }
}

/// Records that were written after some revision, for gateways.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Oldest first.
    pub records: Vec<Record>,
}

impl Changes {
    /// The oldest records after a revision.
    pub fn after(snapshot: &Snapshot, revision: Revision) -> Self {
        let mut newer: Vec<_> =
            Record::all(snapshot).filter(|record| record.revision > revision).collect();
        newer.sort_by_key(|record| record.revision);
        let page = newer.into_iter().take(CHANGES_PER_PAGE);
        Self { records: page.map(Arc::unwrap_or_clone).collect() }
    }
}

/// The record that voids a certificate, if any.
pub fn voiding_record(snapshot: &Snapshot, cert: &ClientCert) -> Option<Arc<Record>> {
    Record::find(snapshot, cert.name()?).filter(|record| record.voids(cert))
}

impl ApiServer {
    /// Rejects a certificate that is revoked or outside its validity period, with a message that
    /// says which.
    pub fn check_certificate(&self, cert: &ClientCert) -> Result<(), Status> {
        let now_unix_ms = self.now_unix_ms();
        let refusal = if cert.is_current(now_unix_ms) {
            voiding_record(&self.store().snapshot(), cert).map(|record| record.explain())
        } else {
            Some(cert.explain_dates(now_unix_ms))
        };
        refusal.map_or(Ok(()), |error| Err(Status::new(Reason::Unauthorized, error)))
    }

    /// The user of a certificate that passes [`Self::check_certificate`].
    pub fn user_of_checked_cert(&self, cert: &ClientCert) -> Result<User, Status> {
        self.check_certificate(cert)?;
        // A node decides where replicas present this certificate, so it must not open the API.
        if cert.name() == Some(KUBELET_CLIENT) {
            let message = format!("the certificate of {KUBELET_CLIENT:?} is only for kubelets");
            return Err(Status::new(Reason::Unauthorized, message));
        }
        user_of_cert(cert, self.now_unix_ms())
            .ok_or_else(|| Status::new(Reason::Unauthorized, "Unauthorized"))
    }
}

fn date(unix_s: i64) -> String {
    time::rfc3339(u64::try_from(unix_s).unwrap_or(0).saturating_mul(1000))
}
