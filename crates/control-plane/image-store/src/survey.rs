//! Asks nodes in turn which images they have. The answers are used to correct each image's record,
//! which lists the nodes that have the image (its holders). A record is wrong after a disk was
//! wiped, for example. Expired images are also removed from the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use kontiki_cluster_images::ClusterImage;
use kontiki_cluster_images::node::HeldImage;

use crate::nodes::{NodeView, Nodes};
use crate::record::{self, Record};
use crate::usage::{Scope, Usage};
use crate::{ImageStore, placement};

const NODES_PER_ROUND: usize = 16;
const HOLDER_PERIOD: Duration = Duration::from_secs(60);
/// The interval for asking a node that seems to have images, although no record lists it as a
/// holder.
const OTHER_PERIOD: Duration = Duration::from_secs(600);
/// How long an image without a record stays on a node. The image is not removed at once, because
/// its upload may still be running, or the cluster may have been restored from a snapshot that
/// predates the image.
pub(crate) const UNRECORDED_GRACE_PERIOD: Duration = Duration::from_secs(24 * 3600);
const REMOVALS_PER_VISIT: usize = 16;

/// When each connected node was last asked, and what was found there. Times are monotonic.
#[derive(Default)]
pub(crate) struct Survey(BTreeMap<String, Visit>);

#[derive(Default)]
struct Visit {
    time: Duration,
    /// When each image without a record was first seen.
    unrecorded: BTreeMap<ClusterImage, Duration>,
}

impl Survey {
    fn due(
        &mut self,
        nodes: Nodes<'_>,
        records: &[Arc<Record>],
        now: Duration,
    ) -> Vec<Arc<NodeView>> {
        // Forget disconnected nodes, so that they are asked as soon as they reconnect.
        self.0.retain(|name, _| nodes.get(name).is_some_and(|it| it.is_connected));
        let holders: BTreeSet<_> = records.iter().flat_map(|it| &it.holders).collect();
        let mut due = Vec::new();
        for node in nodes.iter().filter(|it| it.is_capable && it.is_connected) {
            let is_holder = holders.contains(&node.name);
            let visit = self.0.get(&node.name);
            let has_images =
                is_holder || node.lists_images || visit.is_some_and(|it| !it.unrecorded.is_empty());
            let period = if is_holder { HOLDER_PERIOD } else { OTHER_PERIOD };
            if has_images && visit.is_none_or(|it| now >= it.time + period) {
                due.push(((!is_holder, visit.map(|it| it.time)), node));
            }
        }
        due.sort_by_key(|(order, _)| *order);
        due.into_iter().take(NODES_PER_ROUND).map(|(_, node)| node).collect()
    }
}

impl ImageStore {
    pub(crate) async fn survey(&self, survey: &mut Survey, usage: &Usage) -> Result<()> {
        let snapshot = self.snapshot();
        let now = self.clock.monotonic();
        let records = record::all(&snapshot);
        let due = survey.due(self.nodes(&snapshot), &records, now);
        drop(snapshot);
        let mut listings = Vec::new();
        for node in &due {
            listings.push(self.agent(&node.name).list());
        }
        for (node, listing) in due.iter().zip(join_all(listings).await) {
            let visit = survey.0.entry(node.name.clone()).or_default();
            visit.time = now;
            match listing {
                Ok(held) => {
                    self.correct_holders(&node.name, &held, &records).await?;
                    self.handle_unwanted(&node.name, &held, visit, usage).await?;
                }
                Err(error) => tracing::debug!("cannot list the images of a node: {error:#}"),
            }
        }
        Ok(())
    }

    /// Corrects the holders in the records to match a node's listing. `records` must have been read
    /// before the listing, because the listing says nothing about copies that were made later.
    async fn correct_holders(
        &self,
        node: &str,
        held: &[HeldImage],
        records: &[Arc<Record>],
    ) -> Result<()> {
        let held: BTreeSet<_> = held.iter().map(|it| &it.image).collect();
        for read in records {
            if held.contains(&read.image) && !read.is_held_by(node) {
                self.modify(&read.image, |snapshot, record| {
                    placement::add_holder(self.nodes(snapshot), record, node);
                })
                .await?;
            } else if !held.contains(&read.image) && read.is_held_by(node) {
                tracing::info!(image = %read.image, node, "a node no longer has an image");
                self.modify(&read.image, |_, record| record.holders.retain(|it| it != node))
                    .await?;
            }
        }
        Ok(())
    }

    /// Removes expired and unrecorded images from a node. An unrecorded image that is in use gets a
    /// record instead.
    async fn handle_unwanted(
        &self,
        node: &str,
        held: &[HeldImage],
        visit: &mut Visit,
        usage: &Usage,
    ) -> Result<()> {
        let earlier = std::mem::take(&mut visit.unrecorded);
        let mut n_removals = 0;
        for HeldImage { image, description } in held {
            let is_recorded = record::exists(&self.snapshot(), image);
            if !is_recorded && usage.scope(image) == Some(Scope::Namespace) {
                self.update(image, |snapshot, record| {
                    let Some(uid) = record::namespace_uid(snapshot, image.namespace()) else {
                        return record;
                    };
                    let new = Record::new(image, &uid, description, self.clock.unix_ms());
                    record.or(Some(Record { holders: vec![node.to_owned()], ..new }))
                })
                .await?;
                continue;
            }
            if !is_recorded {
                let since = earlier.get(image).copied().unwrap_or(visit.time);
                visit.unrecorded.insert(image.clone(), since);
                if visit.time < since + UNRECORDED_GRACE_PERIOD {
                    continue;
                }
            }
            if n_removals < REMOVALS_PER_VISIT && self.is_unwanted(image) {
                n_removals += 1;
                self.remove_from(node, image).await?;
            }
        }
        Ok(())
    }

    fn is_unwanted(&self, image: &ClusterImage) -> bool {
        let snapshot = self.snapshot();
        record::find(&snapshot, image)
            .map_or(!record::exists(&snapshot, image), |it| !it.is_wanted())
    }

    async fn remove_from(&self, node: &str, image: &ClusterImage) -> Result<()> {
        // Check again with the latest state, because a user may just have uploaded the image again
        // through another replica.
        self.store.read_barrier().await?;
        if !self.is_unwanted(image) {
            return Ok(());
        }
        if let Err(error) = self.agent(node).remove(image).await {
            tracing::warn!(%image, "failed to remove an unused image: {error:#}");
            return Ok(());
        }
        self.modify(image, |_, record| record.holders.retain(|it| it != node)).await
    }
}
