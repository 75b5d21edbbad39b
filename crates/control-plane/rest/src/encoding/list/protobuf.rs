//! Encodes lists as protobuf without holding a whole list in memory.
//!
//! A protobuf message begins with the length of everything that follows. So the beginning of a list
//! is encoded and kept, while the rest is first measured and then encoded as it is sent. Objects
//! remember their encoded lengths, so that later lists only measure the objects that have changed.

use http::StatusCode;
use kontiki_apimachinery::protobuf::{Encoder, write_tail};
use kontiki_apiserver::{LazyItems, Page};
use kontiki_base::status::Status;
use kontiki_state::Object;
use tokio::task::yield_now;

use super::{CHUNK_BYTES, metadata, streamed};
use crate::encoding::accept::Transform;
use crate::encoding::respond::{self, Encoding, Response};
use crate::encoding::transform::Transformer;

/// How much of a list's beginning is encoded up front and kept in memory. It is enough for
/// client-go's pages of 500 objects, if they are typical pods.
const KEPT_BYTES: usize = 2 * 1024 * 1024;

/// Measuring yields after this many objects, even if all their lengths are remembered.
const OBJECTS_PER_YIELD: usize = 1024;

pub(super) async fn encode(
    page: Page,
    transformer: Transformer,
    encoding: Encoding,
) -> Result<Response, Status> {
    let (item, list) = message_types(&transformer)?;
    let mut list_metadata = Vec::new();
    Encoder::write_list_metadata(&metadata(&page), &mut list_metadata)
        .map_err(|error| respond::protobuf_error(&error))?;
    let mut chunks = Chunks {
        objects: page.items.iter_lazy(),
        items: ItemEncoder::new(item, transformer),
        n_items: 0,
        is_done: false,
    };
    let kept = chunks.beginning().await?;
    let mut n_bytes = list_metadata.len() + kept.iter().map(Vec::len).sum::<usize>();
    if !chunks.is_done {
        let rest = page.items.iter_lazy();
        n_bytes += chunks.items.measure(rest, chunks.n_items).await?;
    }
    let mut head = Vec::new();
    let mut tail = Vec::new();
    list.write_head(n_bytes, &mut head);
    head.append(&mut list_metadata);
    write_tail(&mut tail);
    if chunks.is_done && kept.len() == 1 {
        let message = [&head[..], &kept[0][..], &tail[..]].concat();
        let content_type = encoding.format.content_type();
        return Ok(respond::buffered(StatusCode::OK, content_type, message.into(), encoding.gzip));
    }
    let ready = std::iter::once(head).chain(kept).map(Ok);
    let all = ready.chain(chunks).chain([Ok(tail)]);
    Ok(streamed(all, n_bytes, encoding))
}

/// The protobuf types of an item and of the list.
fn message_types(transformer: &Transformer) -> Result<(Encoder, Encoder), Status> {
    let (api_version, item, list) = transformer.types();
    let form = |kind: &str| {
        Encoder::new(api_version, kind).map_err(|error| respond::protobuf_error(&error))
    };
    Ok((form(&item)?, form(&list)?))
}

struct ItemEncoder {
    item: Encoder,
    transformer: Transformer,
    /// Scratch buffer for the JSON of the current item.
    json: Vec<u8>,
}

impl ItemEncoder {
    fn new(item: Encoder, transformer: Transformer) -> Self {
        Self { item, transformer, json: Vec::new() }
    }

    /// Whether the item is the whole object in its stored version. An object only remembers the
    /// length of that form.
    fn is_as_stored(&self, object: &Object) -> bool {
        self.transformer.transform == Transform::Object
            && self.transformer.kind.can_serve_as_stored(object.revision)
    }

    fn load_json(&mut self, object: &Object) {
        self.json.clear();
        if self.is_as_stored(object) {
            // Messages have no fields for `apiVersion` and `kind`, so these need not be removed.
            object.write_json(&mut self.json);
        } else {
            self.transformer.write_item(object, &mut self.json);
        }
    }

    /// Encodes the current item if the translator has declined it. Returns its length.
    fn write_from_tree(&self, out: &mut Vec<u8>) -> Result<usize, Status> {
        let start = out.len();
        self.item
            .write_item(&respond::parse_json(&self.json)?, out)
            .map_err(|error| respond::protobuf_error(&error))?;
        Ok(out.len() - start)
    }

    fn remembered_size(&self, object: &Object) -> Option<usize> {
        if self.is_as_stored(object) { object.served_size() } else { None }
    }

    fn remember_size(&self, object: &Object, size_bytes: usize) {
        if !self.is_as_stored(object) {
            return;
        }
        match object.served_size() {
            Some(remembered) => debug_assert_eq!(remembered, size_bytes, "{object:?}"),
            None => object.remember_served_size(size_bytes),
        }
    }

    /// Appends an item. Returns its length.
    fn write(&mut self, object: &Object, out: &mut Vec<u8>) -> Result<usize, Status> {
        self.load_json(object);
        let translated = self.item.translate_item(&self.json, out);
        let size_bytes = translated.map_or_else(|| self.write_from_tree(out), Ok)?;
        self.remember_size(object, size_bytes);
        Ok(size_bytes)
    }

    /// Computes the encoded size of the items after the first `n_skipped`. Yields in between,
    /// because this may take seconds.
    async fn measure(&mut self, objects: LazyItems, n_skipped: usize) -> Result<usize, Status> {
        let mut n_bytes = 0;
        let mut read_since_yield = 0;
        let mut scratch = Vec::new();
        for (index, object) in objects.enumerate().skip(n_skipped) {
            if let Some(size_bytes) = self.remembered_size(&object) {
                n_bytes += size_bytes;
            } else {
                scratch.clear();
                n_bytes += self.write(&object, &mut scratch)?;
                read_since_yield += object.size_bytes();
            }
            if read_since_yield >= CHUNK_BYTES || index.is_multiple_of(OBJECTS_PER_YIELD) {
                read_since_yield = 0;
                yield_now().await;
            }
        }
        Ok(n_bytes)
    }
}

/// Encodes the items of a list, one chunk at a time.
struct Chunks {
    objects: LazyItems,
    items: ItemEncoder,
    /// The number of items in the chunks so far.
    n_items: usize,
    is_done: bool,
}

impl Chunks {
    /// Encodes chunks until they have `KEPT_BYTES` or the list ends.
    async fn beginning(&mut self) -> Result<Vec<Vec<u8>>, Status> {
        let mut kept = Vec::new();
        let mut n_bytes = 0;
        while n_bytes < KEPT_BYTES
            && let Some(mut chunk) = self.next().transpose()?
        {
            if !self.is_done {
                chunk.shrink_to_fit();
                yield_now().await;
            }
            n_bytes += chunk.len();
            kept.push(chunk);
        }
        Ok(kept)
    }
}

impl Iterator for Chunks {
    type Item = Result<Vec<u8>, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES {
            let Some(object) = self.objects.next() else {
                self.is_done = true;
                break;
            };
            if let Err(status) = self.items.write(&object, &mut chunk) {
                self.is_done = true;
                return Some(Err(status));
            }
            self.n_items += 1;
        }
        Some(Ok(chunk))
    }
}
