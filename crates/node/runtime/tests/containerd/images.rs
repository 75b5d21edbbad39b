//! Tests of loading, saving, removing and unpacking images on a real containerd.

mod archive;
mod interruptions;
mod power_cuts;
mod pulls;
mod registry;
mod transfers;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_pod_options::HealthCheck;
use kontiki_runtime::images::{archive_stream, build, layers};
use kontiki_runtime::{Error, Fill, Runtime as _};
use serde_json::json;

use self::archive::{Entry, TestImage};
use crate::node::{IMAGE, Node, container, pod};

async fn load(node: &Node, archive: impl Into<Bytes>) -> Result<Vec<String>, Error> {
    node.cri.load(archive_stream(archive.into())).await
}

fn simple(content: &str) -> TestImage {
    TestImage::new(json!({}), &[&[Entry::File("file", content)]])
}

#[tokio::test]
async fn loaded_image_is_found_by_each_name_with_its_configuration() {
    let node = Node::start().await;
    let config = json!({"config": {
        "User": "7:8", "Volumes": {"/data": {}}, "Shell": null,
        "Healthcheck": {"Test": ["CMD-SHELL", "true"], "Interval": 1_500_000_000},
    }});
    let built = TestImage::new(config, &[&[Entry::File("file", "1")]]);
    let loaded = load(&node, built.docker_archive(&["app:latest", "reg.test/team/app:1"])).await;
    assert_eq!(loaded.unwrap(), ["app:latest", "reg.test/team/app:1"]);

    let mut image = node.cri.image("app").await.unwrap().unwrap();
    image.tags.sort();
    assert_eq!(image.tags, ["app:latest", "reg.test/team/app:1"]);
    assert_eq!((&*image.user, &image.volumes[..]), ("7:8", &["/data".to_owned()][..]));
    let command = Some(["/bin/sh", "-c", "true"].map(String::from).to_vec());
    let check = HealthCheck { command, interval_seconds: Some(2), ..HealthCheck::default() };
    assert_eq!((image.health_check, image.digests), (check, Vec::new()));
    for name in [&built.id(), "docker.io/library/app:latest", "reg.test/team/app:1"] {
        assert_eq!(node.cri.image(name).await.unwrap().unwrap().id, built.id());
    }
    assert_eq!(node.cri.image("app:2").await, Ok(None));
}

#[tokio::test]
async fn each_format_loads_and_a_tag_moves_at_once() {
    let node = Node::start().await;
    let old = simple("old");
    let new = simple("new");
    let unnamed = simple("unnamed");
    for (image, name) in [(&old, "docker.io/library/app:1"), (&new, "app:1")] {
        assert_eq!(load(&node, image.oci_archive(name)).await.unwrap(), ["app:1"]);
        assert_eq!(node.cri.image("app:1").await.unwrap().unwrap().id, image.id());
    }
    assert!(node.cri.image(&old.id()).await.unwrap().unwrap().tags.is_empty());
    assert_eq!(load(&node, unnamed.docker_archive(&[])).await.unwrap(), [unnamed.id()]);
    // Larger than any window or buffer on the way.
    let large = build("large:1", "program", &vec![7; 12 << 20], &[]);
    assert_eq!(load(&node, large).await.unwrap(), ["large:1"]);
    assert!(node.cri.image(&unnamed.id()).await.unwrap().is_some());
}

#[tokio::test]
async fn bad_archive_is_refused_with_its_cause() {
    let node = Node::start().await;
    let whole = simple("1").docker_archive(&["app:1"]);
    let foreign = TestImage::new(json!({"architecture": "s390x"}), &[&[Entry::File("a", "")]]);
    for (archive, cause) in [
        (b"text".to_vec(), "failed to load the archive"),
        (Vec::new(), "failed to load the archive"),
        (whole[..700].to_vec(), "failed to load the archive"),
        (foreign.docker_archive(&["app:1"]), "Build one for linux/"),
    ] {
        let error = load(&node, archive).await.unwrap_err();
        assert!(matches!(&error, Error::Refused(it) if it.contains(cause)), "{error:?}");
    }
    let broken = [Ok(whole[..1024].to_vec().into()), Err(std::io::Error::other("cable cut"))];
    let error = node.cri.load(stream::iter(broken).boxed()).await.unwrap_err();
    assert!(error.to_string().contains("cable cut"), "{error}");
    assert_eq!(node.cri.image("app:1").await, Ok(None));
}

#[tokio::test]
async fn damaged_layer_is_refused_and_its_tag_stays_with_the_old_image() {
    let node = Node::start().await;
    load(&node, simple("old").docker_archive(&["app:1"])).await.unwrap();
    let mut archive = simple("intact").docker_archive(&["app:1", "app:2"]);
    let content = archive.windows(6).position(|bytes| bytes == b"intact").unwrap();
    archive[content] = b'x';
    let error = load(&node, archive).await.unwrap_err();
    assert!(error.to_string().contains("does not match its digest"), "{error}");
    assert_eq!(node.cri.image("app:1").await.unwrap().unwrap().id, simple("old").id());
    assert_eq!(node.cri.image("app:2").await, Ok(None));
}

#[tokio::test]
async fn saved_images_load_again_after_their_removal() {
    let node = Node::start().await;
    let one = simple("1");
    let two = simple("2");
    load(&node, one.docker_archive(&["one:1", "one:other"])).await.unwrap();
    load(&node, two.oci_archive("two:1")).await.unwrap();
    let names = ["one:1", "two:1"].map(String::from);
    let saved: Vec<Bytes> = node.cri.save(&names).await.unwrap().try_collect().await.unwrap();

    node.cri.remove_image("one:1").await.unwrap();
    assert_eq!(node.cri.image(&one.id()).await.unwrap().unwrap().tags, ["one:other"]);
    for name in ["one:other", &two.id(), "absent"] {
        node.cri.remove_image(name).await.unwrap();
    }
    assert_eq!(node.cri.image(&one.id()).await, Ok(None));
    assert!(matches!(node.cri.save(&names).await, Err(Error::NotFound(_))));

    let mut loaded = load(&node, saved.concat()).await.unwrap();
    loaded.sort();
    assert_eq!(loaded, names);
    assert_eq!(node.cri.image("two:1").await.unwrap().unwrap().id, two.id());
}

#[tokio::test]
async fn image_of_a_container_is_not_removed() {
    let node = Node::start().await;
    let sandbox = node.sandbox(&pod("web")).await;
    let id = node.cri.create(&container(&sandbox, "main", "true")).await.unwrap();
    node.cri.remove_image(IMAGE).await.unwrap();
    assert!(node.cri.image(IMAGE).await.unwrap().is_some());
    node.cri.remove(&id).await.unwrap();
    node.cri.remove_image(IMAGE).await.unwrap();
    assert_eq!(node.cri.image(IMAGE).await, Ok(None));
}

fn layered() -> TestImage {
    let lower = [
        Entry::Directory("data"),
        Entry::File("data/kept", "lower"),
        Entry::File("data/gone", ""),
        Entry::HardLink("data/same", "data/kept"),
    ];
    let upper = [
        Entry::Directory("data"),
        Entry::File("data/.wh.gone", ""),
        Entry::Symlink("data/outside", "/etc/passwd"),
        Entry::Symlink("link", "/data"),
    ];
    TestImage::new(json!({}), &[&lower, &upper])
}

#[tokio::test]
async fn mounted_layers_keep_their_image() {
    let node = Node::start().await;
    for (image, file) in [(layered(), "data/kept"), (simple("lower"), "file")] {
        load(&node, image.docker_archive(&["app:1"])).await.unwrap();
        let dirs = node.cri.layers(&image.id()).await.unwrap().unwrap();
        assert_eq!(node.cri.layers(&image.id()).await.unwrap().unwrap(), dirs);
        let target = tempfile::tempdir().unwrap();
        layers::mount(&dirs, target.path()).unwrap();
        let removed = node.cri.remove_image("app:1").await;
        let content = fs::read_to_string(target.path().join(file));
        nix::mount::umount(target.path()).unwrap();
        assert_eq!((removed, content.unwrap()), (Ok(()), "lower".to_owned()));
        assert!(node.cri.image("app:1").await.unwrap().is_some());

        node.cri.remove_image("app:1").await.unwrap();
        assert_eq!(node.cri.image(&image.id()).await, Ok(None));
        assert!(!dirs[0].exists(), "the layers are deleted with the image");
    }
}

#[tokio::test]
async fn fill_copies_a_directory_as_a_container_would_see_it() {
    let node = Node::start().await;
    load(&node, layered().docker_archive(&["app:1"])).await.unwrap();
    let fill = async |path: &str| {
        let target = tempfile::tempdir().unwrap();
        let fill = Fill {
            container: "unused".into(),
            labels: Default::default(),
            image: layered().id(),
            path: path.into(),
            directory: target.path().display().to_string(),
        };
        node.cri.fill(&fill).await.unwrap();
        target
    };
    let filled = fill("/link").await;
    let stat = |name: &str| fs::symlink_metadata(filled.path().join(name)).unwrap();
    assert_eq!((stat("").uid(), stat("").mode() & 0o7777), (archive::OWNER, 0o750));
    assert_eq!((stat("kept").gid(), stat("kept").mode() & 0o7777), (archive::OWNER, 0o4751));
    assert_eq!(stat("kept").ino(), stat("same").ino());
    assert_eq!(fs::read_to_string(filled.path().join("kept")).unwrap(), "lower");
    assert_eq!(fs::read_link(filled.path().join("outside")).unwrap(), Path::new("/etc/passwd"));
    assert!(!filled.path().join("gone").exists());
    // The machine has this directory, but the image does not.
    assert_eq!(fs::read_dir(fill("/../etc").await.path()).unwrap().count(), 0);
}
