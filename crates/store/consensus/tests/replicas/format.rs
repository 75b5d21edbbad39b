//! The agreement on a data format.

use kontiki_consensus::{Consensus, FormatError};
use kontiki_state::format::{FIRST, NEWEST};

use crate::common::{Cluster, TIMEOUT};

/// Tries to raise the format until the result is as expected. A busy machine can cause elections
/// and time-outs.
async fn raise_until(
    cluster: &Cluster,
    is_expected: impl Fn(&Consensus, Option<FormatError>) -> bool,
) {
    let raising = async {
        loop {
            let leader = cluster.get(cluster.leader().await);
            if is_expected(leader, leader.raise_format().await.err()) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TIMEOUT, raising).await.unwrap();
}

async fn add_learner(cluster: &mut Cluster, id: u64) {
    cluster.launch(id).await;
    cluster.get(1).add_learner(cluster.member(id)).await.unwrap();
    cluster.read(id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn format_rises_only_when_every_member_offers_it() {
    let mut cluster = Cluster::start(1).await;
    add_learner(&mut cluster, 2).await;
    cluster.get(1).offer_newest_format();
    raise_until(&cluster, |_, error| error == Some(FormatError::NotOffered(2))).await;
    cluster.stop(2).await;
    raise_until(&cluster, |_, error| matches!(error, Some(FormatError::Unreachable(2, _)))).await;
    assert_eq!(cluster.get(1).disk_format(), FIRST);
    assert_eq!(cluster.get(1).store().snapshot().format(), FIRST);

    cluster.launch(2).await;
    cluster.get(2).offer_newest_format();
    raise_until(&cluster, |leader, _| leader.store().snapshot().format() == NEWEST).await;
    // A later member is not asked, but records the format before it stores anything.
    add_learner(&mut cluster, 3).await;
    for id in 1..=3 {
        let on_disk = std::fs::read_to_string(cluster.dir(id).join("format")).unwrap();
        assert_eq!(on_disk, format!("{NEWEST}\n"), "replica {id}");
    }
    cluster.assert_equal().await;
}
