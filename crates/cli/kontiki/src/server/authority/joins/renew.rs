//! Renews the certificates of nodes, gateways and administrators, who authenticate with their current one.

use kontiki_apimachinery::meta::AUTHORITIES;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::relay::{GATEWAY_PREFIX, GATEWAYS};
use kontiki_apiserver::revocation::{NODE_PREFIX, voiding_record};
use kontiki_apiserver::{PatchType, Target, WriteOptions};
use kontiki_base::status::{Reason, Status};
use kontiki_grpc::{ClientIdentity, JoinAuthority as _, Renew};
use serde_json::json;

use super::{Heard, Joins, bad_request, check_host, context, target};
use crate::pki::{self, ADMIN_GROUP, NODE_GROUP, Subject};
use crate::renewal;

/// The groups whose certificates are renewed.
const RENEWABLE: [&str; 3] = [NODE_GROUP, GATEWAYS, ADMIN_GROUP];

impl Joins {
    /// The connection's certificate was verified when it was opened, which may be long ago.
    pub(super) async fn renewed(&self, request: Renew) -> Result<ClientIdentity, Status> {
        if !self.is_client(&request.cert_der) {
            let why = "the certificate is not of this cluster, or out of date";
            return Err(Status::new(Reason::Unauthorized, why));
        }
        let subject = Subject::of_client(&request.cert_der).map_err(bad_request)?;
        if !subject.groups.iter().any(|it| RENEWABLE.contains(&&**it)) {
            let why = "users get certificates by a CertificateSigningRequest";
            return Err(Status::new(Reason::Forbidden, why));
        }
        let ca_pem = self.authorities.now().api.cert_pem().to_owned();
        let is_current = pki::is_signed_by(&request.cert_der, &ca_pem).map_err(bad_request)?;
        if !request.csr_pem.is_empty() {
            let is_admin = subject.groups.iter().any(|group| group == ADMIN_GROUP);
            let identity = self.sign_again(&request, subject.clone())?;
            if is_admin && !is_current {
                let (user, peer) = (&subject.name, request.peer);
                tracing::info!(
                    user,
                    ?peer,
                    "an administrator has moved to the new authority"
                );
            }
            return Ok(identity);
        }
        let follows = is_current && request.ca_digest == renewal::digest(&ca_pem);
        if let Some(name) = subject.name.strip_prefix(GATEWAY_PREFIX) {
            let unix_ms = self.api.options().clock.unix_ms();
            let followed = follows.then_some(request.ca_digest);
            let mut gateways = self.gateways();
            gateways.retain(|_, heard| heard.is_recent(unix_ms));
            gateways.insert(name.to_owned(), Heard { unix_ms, followed });
        } else if let Some(name) = subject.name.strip_prefix(NODE_PREFIX)
            && follows
        {
            self.note_node(name, &request.ca_digest).await?;
        }
        Ok(self.identity(String::new()))
    }

    fn sign_again(&self, request: &Renew, mut subject: Subject) -> Result<ClientIdentity, Status> {
        // The new certificate gets the revision at which the old one was checked. So a revocation that this replica has not
        // applied yet voids both.
        let snapshot = self.consensus.store().snapshot();
        let PeerCert(cert) = PeerCert::new(request.cert_der.clone().into());
        if let Some(record) = voiding_record(&snapshot, &cert) {
            return Err(Status::new(Reason::Unauthorized, record.explain()));
        }
        if subject.server {
            let mut wanted = pki::Request::parse(&request.csr_pem)
                .map_err(bad_request)?
                .hosts;
            let source = request.peer.map(|it| it.ip().to_canonical().to_string());
            let source = source.filter(|it| check_host(it, &self.service_ip).is_ok());
            // A gateway whose machine got a new address proves that it has it by connecting from there.
            wanted.retain(|host| subject.hosts.contains(host) || source.as_ref() == Some(host));
            wanted.sort();
            wanted.dedup();
            if !wanted.is_empty() {
                subject.hosts = wanted;
            }
        }
        // A replica that lags must not date the certificate back before the record that admitted it.
        let issued = pki::issued_revision(&request.cert_der).unwrap_or(0);
        let subject = subject.issued_at(snapshot.revision().max(issued));
        self.signed(&request.csr_pem, &subject)
    }

    /// Notes which authorities a node follows, in its own object: no replica's memory is asked for it.
    async fn note_node(&self, name: &str, ca_digest: &str) -> Result<(), Status> {
        let target = Target {
            namespace: String::new(),
            ..target("nodes", name)?
        };
        let patch = json!({ "metadata": { "annotations": { AUTHORITIES: ca_digest } } });
        let options = WriteOptions::default();
        let (context, patch) = (context(), patch.into());
        let patched = self
            .api
            .patch(&context, &target, PatchType::Merge, patch, &options);
        patched.await.map(|_| ())
    }
}
