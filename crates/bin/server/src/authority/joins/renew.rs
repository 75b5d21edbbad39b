//! Renews the certificates of nodes, gateways and administrators, who authenticate with their
//! current certificate.

use kontiki_apimachinery::certificates::{GATEWAY_PREFIX, GATEWAYS};
use kontiki_apimachinery::meta::AUTHORITIES_ANNOTATION;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::{NODE_PREFIX, voiding_record};
use kontiki_apiserver::server_context;
use kontiki_apiserver::{PatchType, Target, WriteOptions};
use kontiki_base::resources::NODES;
use kontiki_base::status::{Reason, Status};
use kontiki_grpc::{CertificateRenewal, ClientIdentity, JoinAuthority as _};
use kontiki_pki::{ADMIN_GROUP, NODE_GROUP, Subject};
use serde_json::json;

use super::{GatewayPoll, JoinService, bad_request, check_host, target};

/// The groups whose certificates are renewed.
const RENEWABLE: [&str; 3] = [NODE_GROUP, GATEWAYS, ADMIN_GROUP];

impl JoinService {
    /// Renews a client's certificate. The certificate is verified again, because the connection may
    /// have been opened long ago.
    pub(super) async fn renew_client(
        &self,
        request: CertificateRenewal,
    ) -> Result<ClientIdentity, Status> {
        if !self.is_trusted_client(&request.cert_der) {
            let reason = "the certificate was not issued by this cluster, or has expired";
            return Err(Status::new(Reason::Unauthorized, reason));
        }
        let subject = Subject::from_client_cert(&request.cert_der).map_err(bad_request)?;
        if !subject.groups.iter().any(|it| RENEWABLE.contains(&&**it)) {
            let reason = "users must renew their certificates with a CertificateSigningRequest";
            return Err(Status::new(Reason::Forbidden, reason));
        }
        let ca_pem = self.authorities.current().api.cert_pem().to_owned();
        let is_current =
            kontiki_pki::is_signed_by(&request.cert_der, &ca_pem).map_err(bad_request)?;
        if !request.csr_pem.is_empty() {
            let is_admin = subject.groups.iter().any(|group| group == ADMIN_GROUP);
            let identity = self.reissue(&request, subject.clone())?;
            if is_admin && !is_current {
                let user = &subject.name;
                let peer = request.peer;
                tracing::info!(
                    user,
                    ?peer,
                    "issued an administrator a certificate from the new CA"
                );
            }
            return Ok(identity);
        }
        let is_up_to_date = is_current && request.ca_digest == kontiki_pki::bundle_digest(&ca_pem);
        if let Some(name) = subject.name.strip_prefix(GATEWAY_PREFIX) {
            let unix_ms = self.api.options().clock.unix_ms();
            let followed = is_up_to_date.then_some(request.ca_digest);
            let mut gateways = self.gateways();
            gateways.retain(|_, poll| poll.is_recent(unix_ms));
            gateways.insert(name.to_owned(), GatewayPoll { unix_ms, followed });
        } else if let Some(name) = subject.name.strip_prefix(NODE_PREFIX)
            && is_up_to_date
        {
            self.annotate_node(name, &request.ca_digest).await?;
        }
        Ok(self.identity(String::new()))
    }

    fn reissue(
        &self,
        request: &CertificateRenewal,
        mut subject: Subject,
    ) -> Result<ClientIdentity, Status> {
        // The new certificate records the revision at which the old certificate was checked. A
        // revocation that this replica has not applied yet therefore invalidates both.
        let snapshot = self.consensus.store().snapshot();
        let PeerCert(cert) = PeerCert::new(request.cert_der.clone().into());
        if let Some(record) = voiding_record(&snapshot, &cert) {
            return Err(Status::new(Reason::Unauthorized, record.explain()));
        }
        if subject.server {
            let csr = kontiki_pki::Request::parse(&request.csr_pem).map_err(bad_request)?;
            let mut requested = csr.hosts;
            let source = request.peer.map(|it| it.ip().to_canonical().to_string());
            let source = source.filter(|it| check_host(it, self.service_ip).is_ok());
            // A gateway may add the address from which it connects. This lets it renew after its
            // machine has got a new address.
            requested.retain(|host| subject.hosts.contains(host) || source.as_ref() == Some(host));
            requested.sort();
            requested.dedup();
            if !requested.is_empty() {
                subject.hosts = requested;
            }
        }
        // This replica may lag. The new certificate must not get an earlier revision than the
        // record that admitted the old certificate.
        let issued = kontiki_pki::issued_revision(&request.cert_der).unwrap_or(0);
        let subject = subject.issued_at(snapshot.revision().max(issued));
        self.signed(&request.csr_pem, &subject)
    }

    /// Records a node's CA bundle as an annotation of its Node, so that every replica can read it.
    async fn annotate_node(&self, name: &str, ca_digest: &str) -> Result<(), Status> {
        let target = Target { namespace: String::new(), ..target(NODES, name)? };
        let patch = json!({ "metadata": { "annotations": { AUTHORITIES_ANNOTATION: ca_digest } } });
        let options = WriteOptions::default();
        let context = server_context();
        let patch = patch.into();
        self.api.patch(&context, &target, PatchType::Merge, patch, &options).await.map(|_| ())
    }
}
