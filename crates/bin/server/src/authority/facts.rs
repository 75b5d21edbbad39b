//! Tells the health checks about the replicas' certificates and the rotation of the CAs.

use futures::future::BoxFuture;
use kontiki_consensus::Consensus;
use kontiki_health::facts::RotationStep;
use kontiki_health_monitor::Certificates;
use kontiki_pki::rotation::Step;
use kontiki_proto::cluster::ReplicaCertificates;
use kontiki_replication::ReplicaId;

use super::rotation;

pub(crate) struct CertificateFacts(pub(crate) Consensus);

impl Certificates for CertificateFacts {
    fn of_replica(&self, id: ReplicaId) -> BoxFuture<'_, ReplicaCertificates> {
        Box::pin(kontiki_grpc::replica_certificates(&self.0, id))
    }

    fn unfinished_rotation(&self) -> Option<RotationStep> {
        match rotation::latest(&self.0.store().snapshot())?.step {
            Step::Trust => Some(RotationStep::Trust),
            Step::Sign => Some(RotationStep::Sign),
            Step::Retire => None,
        }
    }
}
