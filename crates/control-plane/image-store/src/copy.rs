//! Copies an image to a node, from another node or else from the backups.

use anyhow::{Result, bail};
use http::StatusCode;
use kontiki_cluster_images::Offer;
use kontiki_cluster_images::node::Export;

use crate::agent::{self, Agent};
use crate::record::{self, Record};
use crate::{ImageStore, placement};

/// How many of the nodes that have the image are tried as a source, before the backups are used.
const MAX_SOURCES: usize = 4;
/// How many nodes are tried as the target of an additional copy.
const MAX_TARGETS: usize = 3;

impl ImageStore {
    pub(crate) fn agent<'a>(&'a self, node: &'a str) -> Agent<'a> {
        Agent { client: &self.agents, node }
    }

    /// The nodes from which to read an image. Their order rotates, so that a rollout does not put
    /// all load on one node.
    pub(crate) fn sources(&self, record: &Record, except: &str) -> Vec<String> {
        let snapshot = self.snapshot();
        let mut holders = placement::connected_holders(self.nodes(&snapshot), record);
        holders.retain(|it| it.name != except);
        let turn = self.clock.unix_ms().checked_rem(holders.len() as u64).unwrap_or(0);
        holders.rotate_left(turn as usize);
        holders.sort_by_key(|it| !it.is_ready);
        holders.iter().take(MAX_SOURCES).map(|it| it.name.clone()).collect()
    }

    /// Copies the image to a node, and adds the node to the image's list of holders (the nodes that
    /// have it).
    pub(crate) async fn copy_to(&self, record: &Record, node: &str) -> Result<()> {
        let offer = Offer { description: record.description.clone(), engine_id: None };
        let missing = self.agent(node).offer(&record.image, &offer).await?;
        if !missing.is_held {
            self.transfer(record, node, Export { has_config: true, layers: missing.layers })
                .await?;
            tracing::info!(image = %record.image, node, "copied an image");
        }
        self.modify(&record.image, |snapshot, record| {
            placement::add_holder(self.nodes(snapshot), record, node);
        })
        .await
    }

    async fn transfer(&self, record: &Record, node: &str, export: Export) -> Result<()> {
        let image = &record.image;
        let target = self.agent(node);
        let mut failures = Vec::new();
        for source in self.sources(record, node) {
            let outcome = match self.agent(&source).export(image, &export).await {
                Ok(transfer) => target.put(image, transfer).await,
                Err(error) => {
                    if agent::status_of(&error) == Some(StatusCode::NOT_FOUND) {
                        self.modify(image, |_, it| it.holders.retain(|it| *it != source)).await?;
                    }
                    Err(error)
                }
            };
            match outcome {
                Ok(_) => return Ok(()),
                Err(error) => failures.push(format!("from node {source}: {error:#}")),
            }
        }
        if failures.is_empty() {
            failures.push("no other node that is up has the image".to_owned());
        }
        let restoring = async { target.put(image, self.read_backup(image, &export).await?).await };
        if let Err(error) = restoring.await {
            bail!(
                "{}. Reading the image from the backups failed too: {error:#}",
                failures.join("; ")
            );
        }
        Ok(())
    }

    /// Makes one more copy, if the image needs it and a node can take it.
    pub(crate) async fn replicate(&self, record: &Record) -> Result<()> {
        let targets = {
            let snapshot = self.snapshot();
            let targets = placement::useful_targets(self.nodes(&snapshot), record);
            let records = record::owned_by(&snapshot, record.image.namespace());
            placement::rank(targets, &record.image, &record.description, &records)
        };
        let mut outcome = Ok(());
        for node in targets.iter().take(MAX_TARGETS) {
            match self.copy_to(record, node).await {
                Ok(()) => return Ok(()),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}
