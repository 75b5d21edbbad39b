//! Tests that an image transfer which stalls or breaks does not block other work.

use std::io;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_runtime::Runtime as _;

use super::{load, simple};
use crate::node::Node;

/// An archive whose layer is larger than all buffers between containerd and its client.
fn large_archive() -> Bytes {
    simple(&"x".repeat(48 << 20)).docker_archive(&["large:1"]).into()
}

#[tokio::test]
async fn unread_exports_block_no_other_call() {
    let node = Node::start().await;
    let names = load(&node, large_archive()).await.unwrap();
    let mut unread = Vec::new();
    for _ in 0..8 {
        let mut export = node.cri.save(&names).await.unwrap();
        let mut n_bytes = 0;
        while n_bytes < 1 << 20 {
            n_bytes += export.try_next().await.unwrap().unwrap().len();
        }
        unread.push(export);
    }
    assert!(node.cri.image("large:1").await.unwrap().is_some());
}

#[tokio::test]
async fn image_loads_after_a_load_has_broken_off_within_its_layer() {
    let node = Node::start().await;
    let archive = large_archive();
    let chunks = [Ok(archive.slice(..40 << 20)), Err(io::Error::other("the sender is gone"))];
    let error = node.cri.load(stream::iter(chunks).boxed()).await.unwrap_err();
    assert!(error.to_string().contains("the sender is gone"), "{error}");
    assert_eq!(node.cri.image("large:1").await, Ok(None));
    assert_eq!(load(&node, archive).await.unwrap(), ["large:1"]);
}
