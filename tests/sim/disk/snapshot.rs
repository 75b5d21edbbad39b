//! Simulated snapshots. Like real ones, they are durable as soon as they are complete, even if they
//! were never installed.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kontiki_consensus::disk::{Chunks, Snapshot, SnapshotReceiver, StoredSnapshot};
use kontiki_consensus::transport::Chunk;
use kontiki_state::{Object, StatePosition};
use kontiki_storage::{Error, Manifest, Meta};
use parking_lot::Mutex;

use super::Durable;
use super::state::Image;
use crate::bug::Bug;
use crate::process::Process;
use crate::wire;

/// The file with the position of the state. Every other file is one object.
const ORIGIN: &str = "origin";

struct Handle {
    process: Process,
    durable: Arc<Mutex<Durable>>,
    number: u64,
    manifest: Manifest,
    image: Image,
    is_kept: AtomicBool,
}

pub fn save(process: &Process, durable: &Arc<Mutex<Durable>>, image: Image) -> Snapshot {
    let mut disk = durable.lock();
    disk.n_snapshots += 1;
    let number = disk.n_snapshots;
    if !process.world.has(Bug::PurgedTooEarly) {
        disk.snapshots.insert(number, image.clone());
    }
    handle(process, durable, number, image)
}

/// Opens the newest snapshot and deletes the others.
pub fn newest(process: &Process, durable: &Arc<Mutex<Durable>>) -> Option<Snapshot> {
    let mut disk = durable.lock();
    let all = std::mem::take(&mut disk.snapshots).into_iter();
    let (number, image) = all.max_by_key(|(_, image)| image.meta.applied)?;
    disk.snapshots.insert(number, image.clone());
    let snapshot = handle(process, durable, number, image);
    snapshot.keep();
    Some(snapshot)
}

pub fn image(snapshot: &Snapshot) -> Image {
    let snapshot: &dyn Any = &**snapshot;
    snapshot.downcast_ref::<Handle>().unwrap().image.clone()
}

fn handle(process: &Process, durable: &Arc<Mutex<Durable>>, number: u64, image: Image) -> Snapshot {
    Arc::new(Handle {
        process: process.clone(),
        durable: durable.clone(),
        number,
        manifest: Manifest {
            applied: image.meta.applied,
            membership: image.meta.membership.to_vec(),
            revision: image.meta.position.revision,
            files: Vec::new(),
        },
        image,
        is_kept: AtomicBool::new(false),
    })
}

impl Drop for Handle {
    fn drop(&mut self) {
        if !self.process.has_ended() && !*self.is_kept.get_mut() {
            self.durable.lock().snapshots.remove(&self.number);
        }
    }
}

impl StoredSnapshot for Handle {
    fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn chunks(&self) -> Chunks {
        let origin = self.image.meta.position;
        let origin = (origin.revision, origin.compacted, origin.index, origin.term);
        let mut files = vec![(ORIGIN.to_owned(), 0, wire::encode(&origin).to_vec())];
        let objects = self.image.objects.values();
        files.extend(objects.map(|object| (object.key.to_string(), 0, object.encode())));
        Chunks(Box::new(files.into_iter().map(Ok)))
    }

    fn keep(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    fn retire(&self) {
        self.is_kept.store(false, Ordering::Relaxed);
    }
}

struct Receiver {
    process: Process,
    durable: Arc<Mutex<Durable>>,
    image: Image,
}

/// Starts to receive the snapshot that a manifest describes.
pub fn receiver(
    process: &Process,
    durable: &Arc<Mutex<Durable>>,
    manifest: Manifest,
) -> Box<dyn SnapshotReceiver> {
    let meta = Meta {
        applied: manifest.applied,
        membership: manifest.membership.into(),
        ..Meta::default()
    };
    Box::new(Receiver {
        process: process.clone(),
        durable: durable.clone(),
        image: Image { meta, ..Image::default() },
    })
}

impl SnapshotReceiver for Receiver {
    fn write(&mut self, chunk: &Chunk) -> Result<(), Error> {
        if chunk.file == ORIGIN {
            let (revision, compacted, index, term) = wire::decode(&chunk.data);
            self.image.meta.position = StatePosition { revision, compacted, index, term };
        } else {
            let object = Arc::new(Object::decode(&chunk.data).unwrap());
            self.image.objects.insert(object.key.clone(), object);
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<Snapshot, Error> {
        Ok(save(&self.process, &self.durable, self.image))
    }
}
