//! The production transport: gRPC over mutual TLS on the peer port.
//!
//! Both sides present certificates of the replicas' own CA, which contain their ids (`tls`), and
//! every call names the cluster. There are two connections to each replica, so that Raft's short
//! messages do not wait behind snapshots.

mod client;
mod exchange;
mod foreign_peers;
mod server;
mod tls;

pub(crate) use client::Client;
pub use foreign_peers::await_peer_call;
pub(crate) use server::{Server, bind};
pub(crate) use tls::Keys;
use tonic::metadata::{Ascii, MetadataValue};

/// Metadata that names the caller's cluster.
const CLUSTER: &str = "kontiki-cluster-id";
/// In Raft's own messages, this separator and the sender's data format follow the cluster id,
/// unless the format is 1. Versions that only know format 1 would ignore a separate metadata key,
/// but they take the longer id for another cluster's and refuse the message.
const FORMAT_SEPARATOR: &str = ";format=";

/// A request that names the caller's cluster.
fn request<T>(message: T, cluster_id: &MetadataValue<Ascii>) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(CLUSTER, cluster_id.clone());
    request
}
