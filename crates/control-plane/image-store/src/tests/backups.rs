//! Tests of the backups of images, with a directory as the destination.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::SnapshotId;
use crate::backup::{RETRY_DELAY, SCRUB_PERIOD, Uploader};
use crate::record::hex_of;

impl Fixture {
    /// Sets up two images that share their first layer, and backs them up. The backup series, which
    /// names this cluster's directory at the destination, is `s`.
    async fn with_backups() -> (Self, Uploader) {
        let it = Self::new(&["a", "b"]);
        let mut uploader = Uploader::default();
        it.fake.state.lock().has_backups = true;
        it.take_snapshot("s", 1, Some(1));
        it.push(1, &[1, 2]).await.unwrap();
        it.push(2, &[1, 3]).await.unwrap();
        it.fake.state.lock().exported.clear();
        it.store.back_up(&mut uploader).await.unwrap();
        (it, uploader)
    }

    fn take_snapshot(&self, series: &str, number: u64, oldest: Option<u64>) {
        let mut state = self.fake.state.lock();
        state.last_snapshot = SnapshotId { series: series.into(), number };
        state.oldest_snapshot = oldest;
    }

    fn file(&self, series: &str, id: u64) -> PathBuf {
        self.fake.backups.path().join(format!("images/k/{series}/shop/{}", hex_of(&layer(id))))
    }

    fn has_layers(&self, series: &str) -> [bool; 3] {
        [1, 2, 3].map(|id| self.file(series, id).exists())
    }
}

#[tokio::test]
async fn each_layer_is_stored_once_and_encrypted() {
    let (it, _) = Fixture::with_backups().await;
    assert_eq!(it.fake.state.lock().exported, [1, 2, 3].map(layer));
    let file = fs::read(it.file("s", 1)).unwrap();
    assert!(file.starts_with(b"age-encryption.org/"));
    assert!(!String::from_utf8_lossy(&file).contains(&layer(1)));
    assert!(it.store.list("shop").await.unwrap().items.iter().all(|it| it.is_backed_up));
    assert_eq!(it.store.verify(false).await.unwrap().intact, [image(1), image(2)]);
}

#[tokio::test]
async fn rebuilt_cluster_gets_its_images_from_the_series_of_its_ancestor() {
    let (mut it, _) = Fixture::with_backups().await;
    it.fake.run_pod("a", 1);
    it.take_snapshot("", 0, None);
    it.fake.state.lock().images.clear();
    it.fake.state.lock().has_backups = false;
    assert!(it.store.pull(&image(1), "a").await.unwrap_err().message.contains("paused"));
    it.fake.state.lock().has_backups = true;
    it.store.pull(&image(1), "a").await.unwrap();
    assert_eq!(it.fake.holders(1), ["a"]);
    it.settle(Duration::ZERO).await;
    assert_eq!([1, 2].map(|id| it.fake.holders(id).len()), [2, 2]);

    let mut uploader = Uploader::default();
    it.take_snapshot("t", 1, Some(1));
    it.store.back_up(&mut uploader).await.unwrap();
    it.settle(GRACE_PERIOD).await;
    it.take_snapshot("t", 2, Some(2));
    it.store.back_up(&mut uploader).await.unwrap();
    assert_eq!([it.has_layers("s"), it.has_layers("t")], [[true; 3], [true, true, false]]);
}

#[tokio::test]
async fn expired_image_stays_while_a_snapshot_may_need_it() {
    let (mut it, mut uploader) = Fixture::with_backups().await;
    it.fake.run_pod("a", 1);
    it.take_snapshot("s", 5, Some(1));
    it.settle(GRACE_PERIOD).await;
    assert!(it.fake.holders(2).is_empty());
    for (number, oldest, is_kept) in [(6, Some(5), true), (7, None, true), (8, Some(6), false)] {
        it.take_snapshot("s", number, oldest);
        it.store.back_up(&mut uploader).await.unwrap();
        assert_eq!(it.has_layers("s"), [true, true, is_kept], "after snapshot {number}");
    }
    assert_eq!(it.n_records(), 1);
}

#[tokio::test]
async fn no_layer_is_pruned_while_a_record_cannot_be_decoded() {
    let (mut it, mut uploader) = Fixture::with_backups().await;
    it.fake.run_pod("a", 1);
    it.settle(GRACE_PERIOD).await;
    let name = format!("image.shop.web.{}", image(1).id());
    let later_format = serde_json::json!({"image": 7});
    it.fake.put(kontiki_base::resources::CONFIGURATIONS, "", &name, &later_format);
    it.take_snapshot("s", 8, Some(6));
    it.store.back_up(&mut uploader).await.unwrap();
    assert_eq!(it.has_layers("s"), [true; 3]);
}

#[tokio::test]
async fn lost_and_damaged_files_are_uploaded_again() {
    let (it, mut uploader) = Fixture::with_backups().await;
    fs::remove_file(it.file("s", 2)).unwrap();
    it.take_snapshot("s", 2, Some(1));
    it.store.back_up(&mut uploader).await.unwrap();
    assert_eq!(it.store.verify(false).await.unwrap().damaged, [image(1)]);
    it.store.back_up(&mut uploader).await.unwrap();
    assert_eq!(it.has_layers("s"), [true; 3]);

    fs::copy(it.file("s", 2), it.file("s", 1)).unwrap();
    assert_eq!(it.store.verify(false).await.unwrap().damaged, [image(1), image(2)]);
    it.store.back_up(&mut uploader).await.unwrap();
    assert_eq!(it.store.verify(false).await.unwrap().intact.len(), 2);

    fs::write(it.file("s", 1), "").unwrap();
    it.fake.clock.advance(SCRUB_PERIOD);
    for _ in 0..2 {
        it.store.back_up(&mut uploader).await.unwrap();
    }
    assert_eq!(it.store.verify(false).await.unwrap().intact.len(), 2);
}

#[tokio::test]
async fn follower_only_verifies_a_destination_that_it_shares() {
    let (it, _) = Fixture::with_backups().await;
    it.fake.state.lock().is_follower = true;
    fs::remove_file(it.file("s", 2)).unwrap();
    assert_eq!(it.store.verify(false).await.unwrap().pending, [image(1), image(2)]);
    for is_shared in [true, false] {
        assert_eq!(it.store.verify(is_shared).await.unwrap().damaged, [image(1)]);
    }
}

#[tokio::test]
async fn failure_is_reported_until_a_retry_succeeds() {
    let (it, mut uploader) = Fixture::with_backups().await;
    it.fake.state.lock().is_emptied = true;
    it.push(3, &[4]).await.unwrap();
    it.store.back_up(&mut uploader).await.unwrap();
    let failures = [(image(3), "the earlier backups are gone".to_owned())];
    assert_eq!(it.store.summary().backup_failures, failures);
    assert_eq!(it.store.verify(false).await.unwrap().pending, [image(3)]);
    it.fake.state.lock().is_emptied = false;
    it.fake.clock.advance(RETRY_DELAY);
    it.store.back_up(&mut uploader).await.unwrap();
    assert!(it.store.summary().backup_failures.is_empty() && it.file("s", 4).exists());
}
