//! The signer that the controller of CertificateSigningRequests uses.

use std::sync::Arc;

use kontiki_apimachinery::certificates::Certificate;
use kontiki_controllers::CertificateSigner;
use kontiki_pki::Authority;
use kontiki_state::Store;

/// Signs CertificateSigningRequests, and records the store's revision in each certificate for later
/// revocations.
#[derive(Debug)]
pub struct RevisionSigner {
    /// The CA of the API.
    pub authority: Arc<Authority>,
    /// The store of this replica.
    pub store: Store,
}

impl CertificateSigner for RevisionSigner {
    fn sign(&self, certificate: &Certificate<'_>) -> Result<String, String> {
        self.authority
            .sign_certificate(certificate, self.store.revision())
            .map_err(|error| format!("{error:#}"))
    }
}
