//! Runs openraft's conformance suite for storage on our log and state machine, over RocksDB.

use std::sync::Arc;

use kontiki_storage::{DataDir, Identity};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::RaftLog;
use crate::Timing;
use crate::disk::files;
use crate::election::pre_vote::PreVotes;
use crate::machine::Machine;
use crate::types::TypeConfig;

/// Gives each case of the suite a new data directory.
struct EmptyDirectories;

impl StoreBuilder<TypeConfig, RaftLog, Machine, TempDir> for EmptyDirectories {
    async fn build(&self) -> Result<(TempDir, RaftLog, Machine), StorageError<TypeConfig>> {
        let temp = tempfile::tempdir().unwrap();
        let identity = Identity { cluster_id: "test".to_owned(), replica_id: 0 };
        let mut disk = files::load(DataDir::open(temp.path(), &identity).unwrap()).unwrap();
        let pre_votes = Arc::new(PreVotes::new(0, Timing::default().election_min));
        let log = RaftLog::new(Arc::clone(&disk.log), Arc::clone(&disk.state), pre_votes);
        let (machine, _) = Machine::open(&mut disk).unwrap();
        Ok((temp, log, machine))
    }
}

#[tokio::test]
async fn storage_passes_openrafts_suite() {
    Suite::test_all(EmptyDirectories).await.unwrap();
}
