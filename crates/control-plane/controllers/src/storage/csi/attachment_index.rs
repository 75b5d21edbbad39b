//! Finds the VolumeAttachments of a volume or of a node without reading the others.

use std::sync::Arc;

use kontiki_base::multimap::MultiMap;
use kontiki_base::resources::VOLUME_ATTACHMENTS;
use kontiki_state::{Collection, Difference, Object};

use crate::framework::view::View;

/// The names of attachments, by the value of one of their fields.
type Names = MultiMap<String, Arc<str>>;

#[derive(Default)]
pub(crate) struct AttachmentIndex {
    seen: Collection,
    by_volume: Names,
    by_node: Names,
}

impl AttachmentIndex {
    pub(super) fn of_volume(&mut self, view: &View<'_>, volume: &str) -> Vec<Arc<Object>> {
        self.catch_up(view);
        look_up(view, &self.by_volume, volume)
    }

    pub(super) fn of_node(&mut self, view: &View<'_>, node: &str) -> Vec<Arc<Object>> {
        self.catch_up(view);
        look_up(view, &self.by_node, node)
    }

    fn catch_up(&mut self, view: &View<'_>) {
        let current = view.snapshot.collection(VOLUME_ATTACHMENTS);
        for Difference { old, new } in self.seen.diff(&current) {
            if let Some(old) = old {
                let (volume, node) = volume_and_node(old);
                self.by_volume.remove(&volume, &old.key.name);
                self.by_node.remove(&node, &old.key.name);
            }
            if let Some(new) = new {
                let (volume, node) = volume_and_node(new);
                self.by_volume.insert(volume, Arc::clone(&new.key.name));
                self.by_node.insert(node, Arc::clone(&new.key.name));
            }
        }
        self.seen = current;
    }
}

/// Reads untyped JSON, so that an attachment which cannot be decoded still holds its volume.
fn volume_and_node(attachment: &Object) -> (String, String) {
    let spec = &attachment.value()["spec"];
    let volume = spec["source"]["persistentVolumeName"].as_str().unwrap_or_default();
    let node = spec["nodeName"].as_str().unwrap_or_default();
    (volume.to_owned(), node.to_owned())
}

fn look_up(view: &View<'_>, index: &Names, value: &str) -> Vec<Arc<Object>> {
    index.get(value).filter_map(|name| view.snapshot.find(VOLUME_ATTACHMENTS, "", name)).collect()
}
