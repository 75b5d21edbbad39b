//! The interfaces through which the control plane uses replication. `kontiki-consensus` implements
//! them with Raft; tests implement them in memory, and so need no RocksDB.

mod peers;
mod store;

pub use peers::{CallError, CallHandler, CallStream, Leadership, Member, Peers, ReplicaId};
pub use store::{Lane, ProposeError, ReadError, ReplicatedStore};
