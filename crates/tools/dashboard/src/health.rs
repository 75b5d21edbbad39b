//! The endpoint `health`. It makes the gRPC calls of `kontiki status` and
//! `kontiki certificates status`, so it needs the same rights.

use std::time::Duration;

use http::Uri;
use kontiki_base::clock::SystemClock;
use kontiki_base::status::{Reason, Status};
use kontiki_client::health::{self, Quorum};
use kontiki_proto::cluster::backup_service_client::BackupServiceClient;
use kontiki_proto::cluster::cluster_service_client::ClusterServiceClient;
use kontiki_proto::cluster::{
    GetBackupStatusRequest, GetCertificatesRequest, GetStatusRequest, Member,
};
use serde_json::{Value, json};
use tonic::Code;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// Longer than a replica waits for its peers.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Carries gRPC calls with the viewer's credentials.
pub type Channel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, tonic::Status>;

/// Fails with `MethodNotAllowed` if the server does not serve gRPC, as is the case for a gateway.
pub async fn read(channel: Channel, origin: Uri) -> Result<Value, Status> {
    let mut cluster = ClusterServiceClient::with_origin(channel.clone(), origin.clone());
    let mut authorities = cluster.clone();
    let mut backups = BackupServiceClient::with_origin(channel, origin);
    let calls = futures::future::join3(
        cluster.get_status(GetStatusRequest {}),
        authorities.get_certificates(GetCertificatesRequest {}),
        backups.get_backup_status(GetBackupStatusRequest {}),
    );
    let timed_out =
        |_| Status::new(Reason::Timeout, "the replica did not report its status in time");
    let outcomes = tokio::time::timeout(TIMEOUT, calls).await;
    let (status, certificates, backup) = outcomes.map_err(timed_out)?;
    let status = status.map_err(|status| from_grpc(&status))?.into_inner();

    let mut notes = Vec::new();
    let certificates = certificates.map(tonic::Response::into_inner).unwrap_or_else(|status| {
        notes.push(format!("certificates not checked: {}", status.message()));
        Default::default()
    });
    let backup = health::scheduled_backups(backup).unwrap_or_else(|status| {
        notes.push(format!("backups not checked: {}", status.message()));
        None
    });
    let member = |member: &Member| {
        let mut json = health::member_json(member);
        json["lag"] = json!(health::lag(member, &status.members));
        json
    };
    let quorum = Quorum::of(&status.members);
    Ok(json!({
        "clusterId": status.cluster_id,
        "version": status.version,
        "leaderId": status.leader_id,
        "term": status.term,
        "revision": status.revision,
        "nodes": status.n_nodes,
        "nodesReady": status.n_nodes_ready,
        "pods": status.n_pods,
        "podsRunning": status.n_pods_running,
        "quorum": {"voters": quorum.n_voters, "up": quorum.n_up, "needed": quorum.n_needed(), "mayFail": quorum.n_may_fail()},
        "members": status.members.iter().map(member).collect::<Vec<_>>(),
        "certificates": health::expiries_json(&certificates, SystemClock::shared().unix_ms()),
        "backup": backup.as_ref().map(health::backup_json),
        "notes": notes,
    }))
}

fn from_grpc(status: &tonic::Status) -> Status {
    let reason = match status.code() {
        Code::Unauthenticated => Reason::Unauthorized,
        Code::PermissionDenied => Reason::Forbidden,
        Code::ResourceExhausted => Reason::TooManyRequests,
        Code::Unimplemented => Reason::MethodNotAllowed,
        _ => Reason::ServiceUnavailable,
    };
    Status::new(reason, status.message())
}
