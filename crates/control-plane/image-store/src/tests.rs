//! Tests of the whole store, against fake agents.

mod backups;
mod requests;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::{NAMESPACES, NODES, PODS};
use kontiki_base::status::{Reason, Status};
use kontiki_cluster_images::Offer;
use kontiki_cluster_images::api::StoredImage;
use serde_json::json;

use crate::retention::GRACE_PERIOD_MS;
use crate::testing::{Fake, description, image, layer, transfer};
use crate::upkeep::Upkeep;
use crate::{ImageStore, Summary, record};

const GRACE_PERIOD: Duration = Duration::from_millis(GRACE_PERIOD_MS);

struct Fixture {
    fake: Arc<Fake>,
    store: ImageStore,
    upkeep: Upkeep,
}

impl Fixture {
    fn new(nodes: &[&str]) -> Self {
        let fake = Fake::with_nodes(nodes);
        Self { store: fake.image_store(), fake, upkeep: Upkeep::default() }
    }

    /// Pushes an image as the command line does.
    async fn push(&self, id: u64, layers: &[u64]) -> Result<StoredImage, Status> {
        let offer = Offer { description: description(layers), engine_id: None };
        let need = self.store.offer(&image(id), &offer).await?;
        if let Some(stored) = need.stored {
            return Ok(stored);
        }
        let body = transfer(Some(&offer.description), &need.layers);
        self.store.upload(&image(id), &need.node, body.into()).await
    }

    /// Lets time pass, and runs the leader's work until it has nothing left to do.
    async fn settle(&mut self, after: Duration) {
        self.fake.clock.advance(after);
        for _ in 0..3 {
            self.fake.clock.advance(Duration::from_secs(60));
            self.store.review(&mut self.upkeep).await.unwrap();
            for record in self.store.needing_copies() {
                // Ignore the error. Tests check where the copies are.
                let _ = self.store.replicate(&record).await;
            }
        }
    }

    fn n_records(&self) -> usize {
        record::all(&self.fake.store.snapshot()).len()
    }
}
