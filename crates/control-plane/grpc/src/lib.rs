//! The gRPC API: objects, cluster administration and joining, with reflection and health checks. It
//! translates messages into the options of `kontiki-apiserver`'s verbs, which authorize and execute
//! the calls. It also has both ends of the protocol between separate gateway processes and
//! replicas: `gateway` is the replica's, `remote` the gateway's.
//!
//! Deliberately absent: the listener and TLS (`kontiki-rest`), agents (`kontiki-dispatcher`), peers
//! (`kontiki-consensus`), and certificates and tokens (behind [`JoinAuthority`]).

mod audit;
mod batch;
mod cluster;
mod codes;
mod convert;
mod error;
mod feed;
mod findings;
mod gateway;
mod guard;
mod health;
mod interceptor;
mod join;
mod object;
mod pipe;
mod pods;
pub mod remote;
mod replicas;
#[cfg(test)]
mod tests;
mod watch;
mod wire;
mod write;

use std::sync::Arc;

pub use cluster::backups::service as backup_service;
pub use cluster::certificates::replica_certificates;
pub use cluster::revocations::has_outdated_replica;
pub use cluster::{running_voters, upgrades};
pub use codes::correct_status_codes;
pub use error::to_tonic;
pub use findings::service as finding_service;
pub use gateway::service as gateway_service;
pub use guard::require_authentication;
pub use join::{
    CertificateRenewal, ClientIdentity, JoinAuthority, JoinGateway, JoinNode, JoinServer, Role,
    RotationStep, ServerIdentity, TokenInfo,
};
use kontiki_apiserver::ApiServer;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_consensus::{Consensus, Contact};
use kontiki_internal_proto::cluster as v2;
use kontiki_proto::api::v2::object_service_server::ObjectServiceServer;
use kontiki_proto::api::v2::pod_service_server::PodServiceServer;
use kontiki_proto::cluster::cluster_service_server::ClusterServiceServer;
use kontiki_proto::cluster::join_service_server::JoinServiceServer;
use kontiki_proto::cluster::revocation_service_server::RevocationServiceServer;
pub use replicas::{add_replica_services, require_leader};
use tokio::sync::watch::Receiver;
use tonic::service::Routes;

use crate::guard::MAX_OPEN_MESSAGE_BYTES;
use crate::interceptor::CallInterceptor;
use crate::wire::{ObjectsV1, public};

/// The maximum message size of the public services: gRPC's default, which is above the limit of
/// REST requests.
const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;
const _: () = assert!(MAX_MESSAGE_BYTES > kontiki_base::limits::REQUEST_BYTES);
const _: () = assert!(MAX_MESSAGE_BYTES < RPC_MESSAGE_BYTES);

/// The object, cluster, join, revocation, health and reflection services.
pub fn routes(
    api: ApiServer,
    consensus: Consensus,
    contact: Receiver<Contact>,
    authority: Arc<dyn JoinAuthority>,
) -> Routes {
    let cluster = Arc::new(cluster::Service::new(
        CallInterceptor::new(api.clone()),
        consensus.clone(),
        authority.clone(),
    ));
    let cluster_v2 =
        v2::cluster_service_server::ClusterServiceServer::from_arc(Arc::clone(&cluster))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let cluster = ClusterServiceServer::from_arc(cluster)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let auditor = api.options().auditor.clone();
    let clock = api.options().clock.clone();
    let join = JoinServiceServer::new(join::Service::new(authority, auditor, clock))
        .max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let revocations =
        cluster::revocations::Service::new(CallInterceptor::new(api.clone()), consensus.clone());
    let revocations =
        RevocationServiceServer::new(revocations).max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES);
    let health = health::service(contact).max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES);
    add_reflection(
        object_routes(api)
            .add_service(cluster)
            .add_service(cluster_v2)
            .add_service(join)
            .add_service(revocations)
            .add_service(health),
    )
}

/// Returns the routes of the object and pod services. These services work without consensus.
fn object_routes(api: ApiServer) -> Routes {
    let interceptor = CallInterceptor::new(api);
    let objects = public!(ObjectServiceServer::new(object::Service::new(interceptor.clone())));
    Routes::new(ObjectsV1(objects.clone()))
        .add_service(objects)
        .add_service(public!(PodServiceServer::new(pods::Service(interceptor))))
}

/// The services that reflection lists: all of the public port except for the internal ones.
const PUBLIC_SERVICES: &[&str] = &[
    "kontiki.api.v1.ObjectService",
    "kontiki.api.v1.GatewayService",
    "kontiki.api.v2.FindingService",
    "kontiki.api.v2.ObjectService",
    "kontiki.api.v2.PodService",
    "kontiki.cluster.v1.BackupService",
    "kontiki.cluster.v1.ClusterService",
    "kontiki.cluster.v1.JoinService",
    "kontiki.cluster.v1.ReplicaService",
    "kontiki.cluster.v1.RevocationService",
    "kontiki.cluster.v1.UpgradeService",
    "kontiki.node.v1.NodeService",
    "grpc.health.v1.Health",
];

fn add_reflection(routes: Routes) -> Routes {
    let builder = || {
        let builder = tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(kontiki_proto::FILE_DESCRIPTOR_SET)
            // These descriptors let tools decode the details of errors.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
        PUBLIC_SERVICES
            .iter()
            .copied()
            .fold(builder, tonic_reflection::server::Builder::with_service_name)
    };
    // Serve both versions: grpcurl and many libraries only use v1alpha.
    match (builder().build_v1(), builder().build_v1alpha()) {
        (Ok(v1), Ok(alpha)) => routes
            .add_service(v1.max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES))
            .add_service(alpha.max_decoding_message_size(MAX_OPEN_MESSAGE_BYTES)),
        (Err(error), _) | (_, Err(error)) => {
            tracing::error!(%error, "gRPC reflection is disabled because the proto descriptors could not be loaded");
            routes
        }
    }
}
