//! Decides whether a joining machine gets the name that it requests, and records which key holds
//! each node name.

use kontiki_apiserver::authn::revocation::{Joined, RESOURCE, Record};
use kontiki_base::limits::UPDATE_POLICY;
use kontiki_base::resources::NODES;
use kontiki_base::status::{Reason, Status};
use kontiki_grpc::{ClientIdentity, JoinNode};
use kontiki_pki::Subject;
use kontiki_replication::Lane;
use kontiki_state::{OpResult, Proposal, Revision};

use super::{JoinService, bad_request, is_alive};

/// The maximum number of records. Beyond this limit, joins under new names are not recorded, and
/// only the dispatcher stops a second machine from using such a name.
const MAX_RECORDS: usize = 200_000;

/// A join token that was accepted.
pub(super) struct ValidToken {
    pub(super) id: String,
    /// The revision at which the token was created.
    pub(super) created: Revision,
}

impl ValidToken {
    /// Refuses a token that was created before the name was revoked, because the revoked machine
    /// may still have that token.
    pub(super) fn check_newer_than(&self, record: Option<&Record>) -> Result<(), Status> {
        match record {
            Some(record) if self.created < record.revoked_revision() => Err(Status::new(
                Reason::Forbidden,
                format!(
                    "{:?} was revoked after this join token was created. Create a new token with \
                     `kontiki token create`.",
                    record.name
                ),
            )),
            _ => Ok(()),
        }
    }
}

impl JoinService {
    /// Signs the certificate of a node, and invalidates the certificates of all other machines that
    /// had the same node name.
    pub(super) async fn claim_node_name(
        &self,
        request: &JoinNode,
        token: &ValidToken,
    ) -> Result<ClientIdentity, Status> {
        let name = &request.node_name;
        let csr = kontiki_pki::Request::parse(&request.csr_pem).map_err(bad_request)?;
        let key = Some(csr.key);
        let mut attempts = UPDATE_POLICY.start();
        while attempts.next().await {
            // The store is up to date, because the token was just read from it.
            let snapshot = self.consensus.store().snapshot();
            let subject = Subject::node(name).issued_at(snapshot.revision());
            let previous = Record::find(&snapshot, &subject.name);
            let previous = previous.as_deref();
            token.check_newer_than(previous)?;
            if let Some(previous) = previous {
                if previous.kept_key == key {
                    return self.signed(&request.csr_pem, &subject);
                }
                if previous.previous_key == key {
                    return Err(Status::new(Reason::Forbidden, previous.explain()));
                }
            }
            // A token must not replace a live node. Liveness is read from the Node, because only
            // one replica gets its heartbeats.
            let is_revoked = previous.is_some_and(|it| it.joined.is_none());
            let node = snapshot.find(NODES, "", name);
            if !is_revoked && node.is_some_and(|node| is_alive(&node.value())) {
                let reason = format!(
                    "the node \"{name}\" is alive. Choose another name, or stop that node first."
                );
                return Err(Status::new(Reason::Conflict, reason));
            }
            let identity = self.signed(&request.csr_pem, &subject)?;
            if previous.is_none() && snapshot.count(RESOURCE) >= MAX_RECORDS {
                return Ok(identity);
            }
            let address = request.peer.map(|peer| peer.ip().to_canonical().to_string());
            let record = Record {
                name: subject.name,
                kept_key: key.clone(),
                previous_key: previous
                    .and_then(|it| it.kept_key.clone().or_else(|| it.previous_key.clone())),
                revoked: previous.and_then(|it| it.revoked.clone()),
                joined: Some(Joined {
                    unix_s: self.now_unix_s(),
                    address: address.unwrap_or_default(),
                    token_id: token.id.clone(),
                    revoked_revision: previous.map_or(0, Record::revoked_revision),
                }),
                ..Record::default()
            };
            let proposal = Proposal::batch(vec![record.replacing(previous)]);
            let results = self.consensus.propose(proposal, Lane::System).await;
            let results = results.map_err(|error| {
                let reason = format!("failed to record the join: {error}");
                Status::new(Reason::ServiceUnavailable, reason)
            })?;
            if results.iter().all(OpResult::is_done) {
                return Ok(identity);
            }
        }
        let reason = format!("other machines are joining as \"{name}\" at the same time");
        Err(Status::new(Reason::Conflict, reason))
    }
}
