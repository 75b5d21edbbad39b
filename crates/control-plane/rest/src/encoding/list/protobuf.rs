//! Lists in protobuf. The message begins with the length of everything that follows, so a long list is encoded twice: first to
//! measure it, then while it is sent. This costs CPU time, but the list never has to fit into memory.

use http::StatusCode;
use kontiki_apimachinery::protobuf::{Encoder, write_tail};
use kontiki_apiserver::{LazyItems, Page};
use kontiki_base::status::Status;
use kontiki_state::Object;

use super::{CHUNK_BYTES, metadata, stored_size, streamed};
use crate::encoding::respond::{self, Encoding, Response};
use crate::encoding::transform::Transformer;

/// Lists with fewer stored bytes are encoded once, in memory.
const SINGLE_PASS_BYTES: usize = 1024 * 1024;

pub(super) async fn encode(
    page: Page,
    transformer: Transformer,
    encoding: Encoding,
) -> Result<Response, Status> {
    let (item, list) = message_types(&transformer)?;
    let is_short = stored_size(&page, SINGLE_PASS_BYTES) <= SINGLE_PASS_BYTES;
    let mut payload = Vec::new();
    let metadata = metadata(&page);
    Encoder::write_list_metadata(&metadata, &mut payload)
        .map_err(|error| respond::protobuf_error(&error))?;
    let mut items = ItemEncoder {
        item,
        transformer,
        json: Vec::new(),
    };
    if is_short {
        for object in page.items.iter_lazy() {
            items.write(&object, &mut payload)?;
        }
        let mut message = Vec::with_capacity(payload.len() + 128);
        list.write_head(payload.len(), &mut message);
        message.append(&mut payload);
        write_tail(&mut message);
        let content_type = encoding.format.content_type();
        return Ok(respond::buffered(
            StatusCode::OK,
            content_type,
            message.into(),
            encoding.gzip,
        ));
    }
    let n_bytes = payload.len() + items.measure(page.items.iter_lazy()).await?;
    let mut head = Vec::new();
    list.write_head(n_bytes, &mut head);
    head.append(&mut payload);
    let chunks = Chunks {
        head: Some(head),
        objects: page.items.iter_lazy(),
        items,
        is_done: false,
    };
    Ok(streamed(chunks, n_bytes, encoding))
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
    fn write(&mut self, object: &Object, out: &mut Vec<u8>) -> Result<(), Status> {
        self.json.clear();
        self.transformer.write_item(object, &mut self.json);
        self.item
            .write_item(&respond::parse_json(&self.json)?, out)
            .map_err(|error| respond::protobuf_error(&error))
    }

    /// Computes the encoded size of all items. Yields between chunks, because this may take seconds.
    async fn measure(&mut self, objects: LazyItems) -> Result<usize, Status> {
        let (mut n_bytes, mut chunk) = (0, Vec::new());
        for object in objects {
            self.write(&object, &mut chunk)?;
            if chunk.len() >= CHUNK_BYTES {
                n_bytes += chunk.len();
                chunk.clear();
                tokio::task::yield_now().await;
            }
        }
        Ok(n_bytes + chunk.len())
    }
}

/// Encodes a list as protobuf, one chunk at a time.
struct Chunks {
    head: Option<Vec<u8>>,
    objects: LazyItems,
    items: ItemEncoder,
    is_done: bool,
}

impl Iterator for Chunks {
    type Item = Result<Vec<u8>, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_done {
            return None;
        }
        let mut chunk = self.head.take().unwrap_or_default();
        while chunk.len() < CHUNK_BYTES {
            let Some(object) = self.objects.next() else {
                write_tail(&mut chunk);
                self.is_done = true;
                break;
            };
            if let Err(status) = self.items.write(&object, &mut chunk) {
                self.is_done = true;
                return Some(Err(status));
            }
        }
        Some(Ok(chunk))
    }
}
