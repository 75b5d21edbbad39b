//! Handles the requests of [`kontiki_cluster_images::api`], which list, offer, upload and pull
//! images. The caller has already authorized the user.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use axum::body::Body;
use kontiki_base::resources::NAMESPACES;
use kontiki_base::status::{Reason, Status};
use kontiki_cluster_images::api::{ImageList, Need, StoredImage};
use kontiki_cluster_images::{ClusterImage, Description, Offer};
use kontiki_state::Snapshot;

use crate::nodes::Nodes;
use crate::record::{self, Record};
use crate::{ImageStore, agent, placement, retention, usage};

/// Before an upload, a client describes its image in an offer. The offer is forwarded to one node
/// after another, until `COMPARED_NODES` nodes have answered or `MAX_ASKED_NODES` have been tried.
const COMPARED_NODES: usize = 3;
const MAX_ASKED_NODES: usize = 6;

impl ImageStore {
    pub async fn list(&self, namespace: &str) -> Result<ImageList, Status> {
        let snapshot = self.current().await?;
        let nodes = self.nodes(&snapshot);
        let mut records = record::owned_by(&snapshot, namespace);
        records.sort_by_key(|it| it.uploaded_unix_ms);
        let views: Vec<_> = nodes.iter().collect();
        let architectures: BTreeSet<_> = views.iter().map(|it| &it.architecture).collect();
        let capable_nodes = views.iter().filter(|it| it.is_capable).count();
        Ok(ImageList {
            items: records.iter().map(|it| describe(nodes, it)).collect(),
            architectures: architectures.into_iter().filter(|it| !it.is_empty()).cloned().collect(),
            capable_nodes,
            other_nodes: views.len() - capable_nodes,
            machines: views.iter().map(|it| nodes.machine_of(it)).collect::<BTreeSet<_>>().len(),
        })
    }

    /// Answers a client's offer to upload an image, by finding the node that lacks the fewest
    /// layers. If a node already has the whole image, the image is recorded and needs no upload.
    pub async fn offer(&self, image: &ClusterImage, offer: &Offer) -> Result<Need, Status> {
        let description = &offer.description;
        agent::validate(description).map_err(|error| Status::bad_request(error.to_string()))?;
        let _slot = self.slots.acquire(image.namespace()).await?;
        let (namespace_uid, candidates) = {
            let snapshot = self.current().await?;
            let namespace_uid = admit(&snapshot, image, description.size_bytes)?;
            let nodes = self.nodes(&snapshot);
            check_platform(nodes, image, description)?;
            let candidates = nodes.iter().filter(|it| it.accepts(description)).collect();
            let records = record::owned_by(&snapshot, image.namespace());
            (namespace_uid, placement::rank(candidates, image, description, &records))
        };
        let mut needs = Vec::new();
        let mut failure = None;
        for node in candidates.into_iter().take(MAX_ASKED_NODES) {
            match self.agent(&node).offer(image, offer).await {
                Ok(missing) if missing.is_held => {
                    let mut held = self.description_on(&node, image).await.map_err(unavailable)?;
                    held.size_bytes = held.size_bytes.max(description.size_bytes);
                    let stored = self.store(image, &namespace_uid, &held, &node).await?;
                    return Ok(Need { stored: Some(stored), ..Need::default() });
                }
                Ok(missing) => needs.push(Need { stored: None, node, layers: missing.layers }),
                Err(error) => failure = failure.or(Some(error)),
            }
            if needs.len() == COMPARED_NODES {
                break;
            }
        }
        needs.into_iter().min_by_key(|it| it.layers.len()).ok_or_else(|| {
            let cause = failure.unwrap_or_else(|| {
                anyhow!(
                    "the cluster needs a ready node that has free disk space and runs this \
                     release of the agent"
                )
            });
            unavailable(cause.context(format!("no node can store the image {}", image.name())))
        })
    }

    /// Relays the image that a client uploads to a node, and records the image.
    pub async fn upload(
        &self,
        image: &ClusterImage,
        node: &str,
        transfer: Body,
    ) -> Result<StoredImage, Status> {
        let _slot = self.slots.acquire(image.namespace()).await?;
        let namespace_uid = {
            let snapshot = self.current().await?;
            if !self.nodes(&snapshot).get(node).is_some_and(|it| it.is_capable && it.has_room) {
                let message = format!("node {node:?} cannot store images. Offer the image again.");
                return Err(Status::bad_request(message));
            }
            admit(&snapshot, image, 0)?
        };
        let putting = self.agent(node).put(image, agent::read_transfer(transfer));
        let description = putting.await.map_err(|error| {
            let is_invalid = agent::status_of(&error).is_some_and(|it| it.is_client_error());
            let reason = if is_invalid { Reason::BadRequest } else { Reason::ServiceUnavailable };
            Status::new(reason, format!("cannot store the image {}: {error:#}", image.name()))
        })?;
        self.store(image, &namespace_uid, &description, node).await
    }

    /// Copies an image to a node, if a pod on that node uses it.
    pub async fn pull(&self, image: &ClusterImage, node: &str) -> Result<StoredImage, Status> {
        if !usage::is_needed_on(&self.current().await?, node, image) {
            let namespace = image.namespace();
            let message =
                format!("no pod of namespace {namespace:?} on node {node} uses the image {image}");
            return Err(Status::new(Reason::Forbidden, message));
        }
        let _slot = self.slots.acquire(image.namespace()).await?;
        let record = self.find(image)?;
        let Description { os, architecture, .. } = &record.description;
        if let Some(view) = self.nodes(&self.snapshot()).get(node)
            && !view.has_platform_of(&record.description)
        {
            return Err(Status::bad_request(format!(
                "the image is for {os}/{architecture}, but node {node} runs {}/{}. Give the pod \
                 the node selector kubernetes.io/arch={architecture}.",
                view.os, view.architecture
            )));
        }
        self.copy_to(&record, node).await.map_err(unavailable)?;
        Ok(describe(self.nodes(&self.snapshot()), &*self.find(image)?))
    }

    async fn current(&self) -> Result<Snapshot, Status> {
        self.store.read_barrier().await.map_err(|error| unavailable(error.into()))?;
        Ok(self.snapshot())
    }

    fn find(&self, image: &ClusterImage) -> Result<Arc<Record>, Status> {
        record::find(&self.snapshot(), image).ok_or_else(|| {
            let message = format!(
                "the cluster does not have {image}. Upload it with `kontiki compose up --build`."
            );
            Status::new(Reason::NotFound, message)
        })
    }

    /// Returns the image's description from its record or from the node, which has read the image's
    /// config. The description in an offer cannot be trusted, because the client wrote it.
    async fn description_on(
        &self,
        node: &str,
        image: &ClusterImage,
    ) -> anyhow::Result<Description> {
        if let Ok(record) = self.find(image) {
            return Ok(record.description.clone());
        }
        let held = self.agent(node).list().await?.into_iter().find(|it| it.image == *image);
        Ok(held.with_context(|| format!("node {node} has lost {image}. Try again."))?.description)
    }

    /// Records an image that a node has, and makes its second copy.
    async fn store(
        &self,
        image: &ClusterImage,
        namespace_uid: &str,
        description: &Description,
        node: &str,
    ) -> Result<StoredImage, Status> {
        check_platform(self.nodes(&self.snapshot()), image, description)?;
        let now_unix_ms = self.clock.unix_ms();
        let recording = self.update(image, |snapshot, record| {
            let mut record = record
                .unwrap_or_else(|| Record::new(image, namespace_uid, description, now_unix_ms));
            record.claim(namespace_uid);
            record.unused_since_unix_ms = record.unused_since_unix_ms.map(|_| now_unix_ms);
            placement::add_holder(self.nodes(snapshot), &mut record, node);
            Some(record)
        });
        recording.await.map_err(unavailable)?;
        let outcome = self.replicate(&*self.find(image)?).await;
        let snapshot = self.snapshot();
        let record = self.find(image)?;
        let mut stored = describe(self.nodes(&snapshot), &record);
        if placement::lacks_second_copy(self.nodes(&snapshot), &record) {
            let cause = outcome.map_or_else(
                |error| format!("{error:#}"),
                |()| "no other machine has a ready node with free disk space".to_owned(),
            );
            let name = image.name();
            stored
                .warnings
                .push(format!("the image {name} is currently stored on only one machine: {cause}"));
        }
        Ok(stored)
    }
}

fn unavailable(error: anyhow::Error) -> Status {
    Status::new(Reason::ServiceUnavailable, format!("{error:#}"))
}

/// Checks that the image's namespace exists and has room for the image. Returns the namespace's
/// UID.
fn admit(snapshot: &Snapshot, image: &ClusterImage, size_bytes: u64) -> Result<Arc<str>, Status> {
    let name = image.namespace();
    let namespace = snapshot.find(NAMESPACES, "", name);
    let namespace = namespace.ok_or_else(|| Status::not_found("", "namespaces", name))?;
    if namespace.header.deleting {
        return Err(Status::new(Reason::Forbidden, format!("namespace {name:?} is being deleted")));
    }
    retention::admit(&record::owned_by(snapshot, name), image, size_bytes)?;
    Ok(namespace.header.uid.clone())
}

/// Fails if the cluster has nodes, but none that could run the image.
fn check_platform(
    nodes: Nodes<'_>,
    image: &ClusterImage,
    description: &Description,
) -> Result<(), Status> {
    if nodes.iter().any(|it| it.has_platform_of(description)) {
        return Ok(());
    }
    let known = nodes.iter().filter(|it| !it.architecture.is_empty());
    let platforms: BTreeSet<_> = known.map(|it| format!("{}/{}", it.os, it.architecture)).collect();
    let Some(first) = platforms.first() else {
        return Ok(());
    };
    let Description { os, architecture, .. } = description;
    let message = format!(
        "the image {} is for {os}/{architecture}, but the nodes run {}. Set `platform: {first}` \
         for the service in the Compose file, or build the image with `docker build --platform \
         {first}`.",
        image.name(),
        platforms.iter().map(String::as_str).collect::<Vec<_>>().join(" and ")
    );
    Err(Status::new(Reason::Invalid, message))
}

fn describe(nodes: Nodes<'_>, record: &Record) -> StoredImage {
    let holders = placement::connected_holders(nodes, record);
    StoredImage {
        image: record.image.clone(),
        description: record.description.clone(),
        nodes: holders.iter().map(|it| it.name.clone()).collect(),
        is_backed_up: record.backup.folder.is_some(),
        warnings: Vec::new(),
    }
}
