//! Compressed updates. A replica compresses its whole table once, and sends the result to all nodes
//! that begin with nothing.

use bytes::Bytes;
use kontiki_base::limits::RPC_MESSAGE_BYTES;
use kontiki_internal_proto::node::Change;
use kontiki_internal_proto::node::change::Content;
use lz4_flex::block;

use crate::Error;

/// Compresses encoded `RouteObjects`, or an encoded `FeedUpdate` that has no reset and no position.
pub fn compress(update: &[u8]) -> Bytes {
    block::compress_prepend_size(update).into_boxed_slice().into()
}

/// The encoded `FeedUpdate` in a change; `None` if it carries something else.
pub(crate) fn update_in(change: &Change) -> Result<Option<Bytes>, Error> {
    match &change.content {
        Some(Content::FeedUpdate(update)) => Ok(Some(update.clone())),
        Some(Content::CompressedFeedUpdate(compressed)) => {
            let update = decompress(compressed).ok_or(Error::Corrupt)?;
            Ok(Some(update.into()))
        }
        _ => Ok(None),
    }
}

pub(crate) fn decompress(content: &[u8]) -> Option<Vec<u8>> {
    let (size, compressed) = content.split_first_chunk()?;
    let size_bytes = u32::from_le_bytes(*size) as usize;
    if size_bytes > RPC_MESSAGE_BYTES {
        return None;
    }
    let mut update = vec![0; size_bytes];
    let n_bytes = block::decompress_into(compressed, &mut update).ok()?;
    (n_bytes == size_bytes).then_some(update)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_or_oversized_update_is_rejected() {
        let update = b"service".repeat(100);
        let content = compress(&update);
        assert_eq!(decompress(&content), Some(update));
        for n_bytes in 0..content.len() {
            assert_eq!(decompress(&content[..n_bytes]), None);
        }
        let oversized = compress(&vec![0; RPC_MESSAGE_BYTES + 1]);
        assert_eq!(decompress(&oversized), None);
    }
}
