//! Tests loading an image whose sender has left out the layers that containerd already has.

use std::collections::BTreeMap;
use std::fs;

use bytes::Bytes;
use futures::TryStreamExt as _;
use kontiki_image_transfer::testing::TestImage;
use kontiki_image_transfer::{Descriptor, Incoming};
use kontiki_runtime::Runtime as _;
use kontiki_runtime::images::architecture;
use kontiki_runtime::images::store::{Blobs, ImageStore as _};

use crate::node::Node;

const OLD: &str = "kontiki.internal/cluster/node/shop/web:old";
const NEW: &str = "kontiki.internal/cluster/node/shop/web:new";

#[tokio::test]
async fn image_keeps_the_layers_that_its_transfer_has_left_out() {
    let node = Node::start().await;
    let old = TestImage::new(architecture(), &["base", "v1", "assets"]);
    let new = TestImage::new(architecture(), &["base", "v2", "assets"]);
    node.cri.load(old.archive(OLD)).await.unwrap();
    let sizes = old.layers.iter().map(|layer| layer.len() as u64);
    let present: BTreeMap<_, _> = (old.description().layers.into_iter().zip(sizes))
        .map(|(diff_id, size)| (diff_id.clone(), Descriptor::layer(&diff_id, size)))
        .collect();
    let incoming = Incoming::open(new.transfer(&[1]), &new.id()).await.unwrap();
    let (archive, fill) = incoming.into_archive(NEW.into(), present, u64::MAX);
    let (filled, loaded) = tokio::join!(fill, node.cri.load(archive));
    filled.unwrap();
    assert_eq!(loaded.unwrap(), [NEW]);
    node.cri.remove_image(OLD).await.unwrap();

    let content = node.cri.content(NEW).await.unwrap().unwrap();
    assert_eq!(content.id, format!("sha256:{}", new.id()));
    let Blobs::Readable { layers, .. } = content.blobs else { panic!("{:?}", content.blobs) };
    assert_eq!(layers.len(), 3);
    for (blob, layer) in layers.into_iter().zip(&new.layers) {
        let chunks = node.cri.read_blob(&blob.unwrap().digest).await.unwrap();
        assert_eq!(chunks.try_collect::<Vec<Bytes>>().await.unwrap().concat(), layer[..]);
    }
    let unpacked = node.cri.layers(&content.id).await.unwrap().unwrap();
    for (dir, file) in unpacked.iter().zip(["assets", "v2", "base"]) {
        assert_eq!(fs::read_to_string(dir.join(file)).unwrap(), file);
    }
    node.cri.tag(&content.id, "other:1").await.unwrap();
    assert_eq!(node.cri.image("other:1").await.unwrap().unwrap().id, content.id);
}
