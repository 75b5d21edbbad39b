//! Tests of reading image archives in the Docker and OCI formats, and of receiving valid and
//! invalid transfers (images that another machine sends).

use std::collections::BTreeMap;
use std::io::Write as _;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Value, json};

use super::config::digest;
use super::oci::{blob_path, file, header};
use super::testing::TestImage;
use super::*;

const TAG: &str = "reg.test/app:1";

fn image() -> TestImage {
    TestImage::new("amd64", &["base", "app"])
}

fn chunks(bytes: &[u8], size: usize) -> ByteStream {
    stream::iter(Vec::from_iter(bytes.chunks(size).map(Bytes::copy_from_slice))).map(Ok).boxed()
}

async fn collect(stream: ByteStream) -> Vec<u8> {
    stream.try_collect::<Vec<_>>().await.unwrap().concat()
}

async fn read(archive: &[u8], selector: Selector) -> Result<SavedImage> {
    SavedImage::read(chunks(archive, 4096), tempfile::tempdir().unwrap().path(), selector).await
}

/// Receives a transfer. Returns the outcome, and the chunks of the archive that a runtime would
/// have read.
async fn receive(
    id: &str,
    transfer: ByteStream,
    present: BTreeMap<String, Descriptor>,
    room_bytes: u64,
) -> (Result<Vec<Descriptor>>, Vec<io::Result<Bytes>>) {
    match Incoming::open(transfer, id).await {
        Ok(incoming) => {
            let (archive, fill) = incoming.into_archive(TAG.into(), present, room_bytes);
            tokio::join!(fill, archive.collect())
        }
        Err(error) => (Err(error), Vec::new()),
    }
}

/// Returns the error with which a transfer is refused. Also asserts that the archive contains no
/// image.
async fn refusal(id: &str, transfer: ByteStream) -> String {
    let (result, archive) = receive(id, transfer, BTreeMap::new(), 1 << 20).await;
    assert!(archive.last().is_none_or(|last| last.is_err()));
    let written = archive.into_iter().flatten().collect::<Vec<_>>().concat();
    assert!(!written.windows(5).any(|bytes| bytes == b".json"));
    result.unwrap_err().to_string()
}

async fn assert_transfers(saved: &SavedImage, image: &TestImage) {
    assert_eq!(saved.id(), image.id());
    let transfer = saved.transfer(true, &saved.description().layers).unwrap();
    let (layers, _) = receive(saved.id(), transfer, BTreeMap::new(), u64::MAX).await;
    let received: Vec<String> = layers.unwrap().into_iter().map(|it| it.digest).collect();
    assert_eq!(received, image.description().layers);
}

fn frame(content: &[u8]) -> ByteStream {
    chunks(&zstd::encode_all(content, 1).unwrap(), 4096)
}

/// Adds a blob to an OCI layout, and returns its descriptor.
fn add_blob(archive: &mut Vec<u8>, media_type: &str, content: &[u8]) -> Value {
    archive.extend(file(&blob_path(&digest(content)), content));
    json!({"mediaType": media_type, "digest": digest(content), "size": content.len()})
}

fn add_manifest(archive: &mut Vec<u8>, config: &[u8], layers: &[Vec<u8>]) -> Value {
    let config = add_blob(archive, "application/vnd.oci.image.config.v1+json", config);
    let layers: Vec<Value> = layers.iter().map(|it| add_blob(archive, "", it)).collect();
    add_blob(archive, "", json!({"config": config, "layers": layers}).to_string().as_bytes())
}

#[tokio::test]
async fn legacy_archive_with_a_repeated_layer_is_read() {
    let image = TestImage::new("amd64", &["base", "app", "base"]);
    let mut archive = tar::Builder::new(file("a/layer.tar", &image.layers[0]));
    let mut link = tar::Header::new_gnu();
    link.set_entry_type(tar::EntryType::Symlink);
    link.set_size(0);
    archive.append_link(&mut link, "c/layer.tar", "../a/layer.tar").unwrap();
    let layers = ["a/layer.tar", "b/layer.tar", "c/layer.tar"];
    let manifest = json!([{"Config": "1.json", "RepoTags": null, "Layers": layers}]).to_string();
    archive.get_mut().extend(file("./b/layer.tar", &image.layers[1]));
    archive.get_mut().extend(file("1.json", &image.config));
    archive.get_mut().extend(file("manifest.json", manifest.as_bytes()));
    let archive = archive.into_inner().unwrap();
    let saved = read(&archive, Selector::Architectures(Vec::new())).await.unwrap();
    assert_transfers(&saved, &image).await;
    assert!(matches!(saved.transfer(false, &["x".into()]), Err(Error::UnknownLayer(_))));
    let cut = read(&archive[..1000], Selector::Id(image.id())).await;
    assert!(matches!(cut, Err(Error::Invalid(_))));
}

#[tokio::test]
async fn variant_with_compressed_layers_is_chosen_from_an_index() {
    let amd64 = image();
    let arm64 = TestImage::new("arm64", &["arm"]);
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&amd64.layers[0]).unwrap();
    let compressed = [gzip.finish().unwrap(), zstd::encode_all(&amd64.layers[1][..], 1).unwrap()];
    let attestation = br#"{"os": "unknown", "architecture": "unknown", "rootfs": {}}"#;
    let mut archive = Vec::new();
    let manifests = [
        add_manifest(&mut archive, attestation, &[b"{}".to_vec()]),
        json!({"digest": digest(b"a platform that the engine lacks"), "size": 1}),
        add_manifest(&mut archive, &arm64.config, &[arm64.layers[0].to_vec()]),
        add_manifest(&mut archive, &amd64.config, &compressed),
    ];
    let index = add_blob(&mut archive, "", json!({"manifests": manifests}).to_string().as_bytes());
    archive.extend(file("index.json", json!({"manifests": [index]}).to_string().as_bytes()));
    for (selector, expected) in [
        (Selector::Architectures(vec!["amd64".into(), "arm64".into()]), &amd64),
        (Selector::Architectures(vec!["s390x".into()]), &arm64),
        (Selector::Id(amd64.id()), &amd64),
    ] {
        assert_transfers(&read(&archive, selector).await.unwrap(), expected).await;
    }
    assert!(matches!(read(&archive, Selector::Id("0".into())).await, Err(Error::NoImage(_))));
}

#[tokio::test]
async fn one_of_two_images_is_only_chosen_by_its_id() {
    let images = ["web", "db"].map(|it| TestImage::new("amd64", &[it]));
    let mut archive = Vec::new();
    let manifests = images
        .each_ref()
        .map(|it| add_manifest(&mut archive, &it.config, &[it.layers[0].to_vec()]));
    archive.extend(file("index.json", json!({"manifests": manifests}).to_string().as_bytes()));
    let any = read(&archive, Selector::Architectures(vec!["amd64".into()])).await;
    assert!(any.is_err_and(|it| it.to_string().contains("several images")));
    assert_transfers(&read(&archive, Selector::Id(images[1].id())).await.unwrap(), &images[1])
        .await;
}

#[tokio::test]
async fn archive_is_the_same_however_the_transfer_is_split() {
    let large = Bytes::from(Vec::from_iter((0..3 * CHUNK_BYTES + 7).map(|it| (it % 251) as u8)));
    let image = TestImage::with_layers("amd64", vec![image().layers[0].clone(), large]);
    let transfer = collect(image.transfer(&[0, 1])).await;
    for size in [1, 100, usize::MAX] {
        let (_, archive) =
            receive(&image.id(), chunks(&transfer, size), BTreeMap::new(), u64::MAX).await;
        assert!(collect(stream::iter(archive).boxed()).await == collect(image.archive(TAG)).await);
    }
}

#[tokio::test]
async fn only_present_layers_may_be_left_out() {
    let base = image().description().layers.remove(0);
    let image = image();
    assert!(refusal(&image.id(), image.transfer(&[1])).await.contains("lacks the layer"));
    let gzipped = Descriptor { media_type: "gzip".into(), digest: digest(b"gzip"), size: 9 };
    let present = [(base, gzipped.clone())].into();
    let (layers, _) = receive(&image.id(), image.transfer(&[1]), present, u64::MAX).await;
    assert_eq!(layers.unwrap()[0], gzipped);
}

#[tokio::test]
async fn bad_transfer_is_refused_with_its_cause() {
    let image = image();
    let other = TestImage::new("amd64", &["other"]);
    let config = blob_path(&digest(&image.config));
    let base = blob_path(&digest(&image.layers[0]));
    let after_config = |rest: &[u8]| image.transfer(&[]).chain(frame(rest)).boxed();
    let whole = collect(image.transfer(&[0, 1])).await;
    for (transfer, cause) in [
        (stream::empty().boxed(), "incomplete"),
        (chunks(&whole[..whole.len() - 1], 100), "incomplete"),
        (chunks(b"not compressed at all", 100), "not valid zstd"),
        (other.transfer(&[0]), "instead of the image's config"),
        (frame(&file(&config, &other.config)), "does not match"),
        (frame(&header(&config, MAX_CONFIG_BYTES + 1)), "larger than the limit of 4 MiB"),
        (after_config(&file(&base, &other.layers[0])), "does not match"),
        (after_config(&file(&blob_path(&digest(b"x")), b"x")), "has no layer"),
        (after_config(&file("manifest.json", b"[]")), "unexpected entry"),
        (after_config(&header(&base, u64::MAX >> 1)), "larger than the limit"),
        (after_config(&header(&base, 2 << 20)), "only has room for 1 MiB"),
        (image.transfer(&[0, 1, 0]), "more layers"),
    ] {
        let error = refusal(&image.id(), transfer).await;
        assert!(error.contains(cause), "{cause}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_transfer_is_given_up() {
    let stalled = image().transfer(&[0]).chain(stream::pending()).boxed();
    assert!(refusal(&image().id(), stalled).await.contains("no progress"));
}

#[tokio::test]
async fn config_cannot_smuggle_in_unverified_layers() {
    let secret = image().description().layers;
    let config = String::from_utf8(TestImage::new("amd64", &[]).config.to_vec()).unwrap();
    let rootfs = json!({"diff_ids": secret});
    for (field, forged) in [
        ("\"os\"", format!("\"RootFS\":{rootfs},\"os\"")),
        ("\"os\"", format!("\"rootf\u{17f}\":{rootfs},\"os\"")),
        ("\"os\"", format!("\"rootfs\":{rootfs},\"os\"")),
        ("\"type\"", format!("\"Diff_IDs\":{},\"type\"", json!(secret))),
    ] {
        let forged = TestImage { config: config.replace(field, &forged).into(), layers: vec![] };
        let error = refusal(&forged.id(), forged.transfer(&[])).await;
        assert!(error.contains("ambiguous field") || error.contains("duplicate field"), "{error}");
    }
    // This "layer" is the text whose digest is the chain ID of the two secret layers. A runtime
    // would mistake it for those layers, which it has already unpacked.
    let forged = TestImage::with_layers("amd64", vec![secret.join(" ").into()]);
    assert!(refusal(&forged.id(), forged.transfer(&[0])).await.contains("not a tar archive"));
}

#[tokio::test]
async fn damaged_blob_is_not_sent() {
    let entry = encode_blob(&digest(b"intact"), 6, chunks(b"broken", 2));
    let error = entry.try_collect::<Vec<_>>().await.unwrap_err();
    assert!(error.to_string().contains("does not match"), "{error}");
}
