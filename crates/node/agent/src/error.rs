//! The errors that stop an agent.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use the data directory {path}: {reason}")]
    DataDir { path: String, reason: std::io::Error },
    #[error(
        "the interface {0:?} does not exist or has no IPv4 address. Correct the key \
         node-interface. `ip -brief address` lists the interfaces."
    )]
    NoAddress(String),
    #[error(
        "this node belongs to cluster {node_cluster}, but the server belongs to cluster \
         {server_cluster}. To join another cluster, remove the agent's data directory."
    )]
    OtherCluster { node_cluster: String, server_cluster: String },
    #[error("invalid taint {text:?}: {reason}")]
    InvalidTaint { text: String, reason: String },
    #[error("invalid role {text:?}: {reason}")]
    InvalidRole { text: String, reason: String },
    #[error("invalid node-external-addresses: {0} cannot be reached from other machines")]
    InvalidExternalAddress(std::net::IpAddr),
    #[error("invalid TLS identity")]
    Tls(#[source] tonic::transport::Error),
    #[error("cannot start the traffic process: {0}")]
    Traffic(std::io::Error),
    #[error("failed to clean up the node")]
    Cleanup(#[source] anyhow::Error),
}
