//! Tests of the leader's periodic work on images.

use kontiki_base::resources::{CUSTOM_RESOURCE_DEFINITIONS, ResourceId};

use super::*;
use crate::survey::UNRECORDED_GRACE_PERIOD;

#[tokio::test]
async fn cluster_without_images_asks_no_node_and_writes_nothing() {
    let mut it = Fixture::new(&["a", "b"]);
    let revision = it.fake.store.revision();
    it.settle(GRACE_PERIOD).await;
    assert_eq!((it.fake.state.lock().n_requests, it.fake.store.revision()), (0, revision));
}

#[tokio::test]
async fn lost_holders_are_replaced() {
    let losses: [fn(&Fake); 4] = [
        |fake| fake.cordon("a"),
        |fake| fake.delete(NODES, "", "a"),
        |fake| fake.edit_node("a", |it| it["status"]["conditions"][0]["status"] = "Unknown".into()),
        |fake| {
            fake.state.lock().images.remove("a");
            fake.edit_node("a", |it| it["status"]["conditions"][1]["status"] = "True".into());
        },
    ];
    for lose in losses {
        let mut it = Fixture::new(&["a", "b"]);
        it.push(1, &[1]).await.unwrap();
        it.fake.add_node("c");
        it.settle(Duration::ZERO).await;
        assert_eq!(it.fake.holders(1), ["a", "b"]);
        lose(&it.fake);
        it.settle(Duration::ZERO).await;
        assert!(it.fake.holders(1).ends_with(&["b".into(), "c".into()]));
    }
}

#[tokio::test(start_paused = true)]
async fn leader_copies_images_to_a_second_machine_when_one_joins() {
    let it = Fixture::new(&["a"]);
    for id in 0..10 {
        it.push(id, &[id]).await.unwrap();
    }
    it.fake.add_node("b");
    it.fake.clock.advance(Duration::from_secs(60));
    let copied = async {
        while (0..10).any(|id| it.fake.holders(id).len() < 2) {
            tokio::time::sleep(crate::PERIOD).await;
        }
    };
    tokio::select! {
        never = it.store.lead(kontiki_replication::Fenced::new(it.fake.replica.clone(), 1)) => match never {},
        outcome = tokio::time::timeout(Duration::from_secs(600), copied) => outcome.unwrap(),
    }
}

#[tokio::test]
async fn image_leaves_the_nodes_a_grace_period_after_its_last_use() {
    let mut it = Fixture::new(&["a", "b"]);
    it.push(1, &[1]).await.unwrap();
    it.fake.run_pod("a", 1);
    it.settle(2 * GRACE_PERIOD).await;
    let revision = it.fake.store.revision();
    it.settle(GRACE_PERIOD).await;
    assert_eq!(it.fake.store.revision(), revision, "a steady state needs no writes");
    it.fake.delete(PODS, "shop", "web");
    it.settle(Duration::ZERO).await;
    it.settle(GRACE_PERIOD / 2).await;
    assert_eq!(it.fake.holders(1), ["a", "b"]);
    it.fake.state.lock().broken.insert("b".into());
    it.settle(GRACE_PERIOD / 2).await;
    assert_eq!(it.fake.holders(1), ["b"]);
    assert!(it.store.list("shop").await.unwrap().items.is_empty());
    it.fake.state.lock().broken.clear();
    it.settle(Duration::ZERO).await;
    assert_eq!((it.fake.holders(1).len(), it.n_records()), (0, 0));
}

#[tokio::test]
async fn recreated_namespace_only_gets_the_images_that_its_objects_name() {
    let mut it = Fixture::new(&["a", "b"]);
    it.push(1, &[1]).await.unwrap();
    it.push(2, &[2]).await.unwrap();
    it.fake.delete(NAMESPACES, "", "shop");
    it.settle(GRACE_PERIOD / 2).await;
    it.fake.put(NAMESPACES, "", "shop", &json!({}));
    it.settle(Duration::ZERO).await;
    assert!(it.store.list("shop").await.unwrap().items.is_empty());
    it.fake.run_pod("a", 1);
    it.settle(GRACE_PERIOD).await;
    assert_eq!(it.store.list("shop").await.unwrap().items[0].image, image(1));
    assert_eq!([1, 2].map(|id| it.fake.holders(id).len()), [2, 0]);
}

#[tokio::test]
async fn unrecorded_image_is_recorded_if_it_is_named_and_otherwise_removed() {
    let mut it = Fixture::new(&["a", "b"]);
    let images = [1, 2].map(|id| (image(id), description(&[id])));
    it.fake.state.lock().images.insert("a".into(), images.into());
    let listed = json!([{"names": ["kontiki.internal/cluster/node/shop/web:id"]}]);
    it.fake.edit_node("a", |it| it["status"]["images"] = listed);
    it.fake.run_pod("a", 1);
    it.settle(Duration::ZERO).await;
    assert_eq!([1, 2].map(|id| it.fake.holders(id).len()), [2, 1]);
    it.settle(UNRECORDED_GRACE_PERIOD).await;
    assert_eq!([1, 2].map(|id| it.fake.holders(id).len()), [2, 0]);
}

#[tokio::test]
async fn loss_of_every_copy_is_reported_and_an_upload_ends_it() {
    let mut it = Fixture::new(&["a", "b"]);
    it.push(1, &[1]).await.unwrap();
    it.fake.run_pod("a", 1);
    it.fake.state.lock().images.clear();
    it.settle(Duration::ZERO).await;
    assert_eq!(it.store.summary().unavailable[0].image, image(1));
    let error = it.store.pull(&image(1), "a").await.unwrap_err();
    assert!(error.message.contains("no other node that is up has the image"), "{error}");
    it.push(1, &[1]).await.unwrap();
    assert_eq!(it.store.summary(), Summary { n_images: 1, ..Summary::default() });
}

/// Defines a resource, and creates one object of it that names an image.
fn put_custom(fake: &Fake, resource: &str, namespace: &str, id: u64) {
    fake.put(CUSTOM_RESOURCE_DEFINITIONS, "", resource, &json!({}));
    let object = json!({"spec": {"imageName": image(id)}});
    fake.put(&ResourceId::new(resource), namespace, "main", &object);
}

#[tokio::test]
async fn custom_resource_keeps_an_image_of_its_own_namespace() {
    let mut it = Fixture::new(&["a", "b"]);
    for id in [1, 2, 3] {
        it.push(id, &[id]).await.unwrap();
    }
    put_custom(&it.fake, "databases.example.com", "shop", 1);
    put_custom(&it.fake, "tasks.example.com", "shop", 2);
    put_custom(&it.fake, "databases.example.com", "other", 3);
    it.settle(Duration::ZERO).await;
    it.settle(2 * GRACE_PERIOD).await;
    assert_eq!([1, 2, 3].map(|id| it.fake.holders(id).len()), [2, 2, 0]);
    it.fake.delete(&ResourceId::new("databases.example.com"), "shop", "main");
    it.fake.delete(CUSTOM_RESOURCE_DEFINITIONS, "", "tasks.example.com");
    it.settle(Duration::ZERO).await;
    it.settle(GRACE_PERIOD).await;
    assert_eq!(it.n_records(), 0);
}

#[tokio::test]
async fn cluster_scoped_resource_keeps_an_image_but_gives_it_to_no_new_namespace() {
    let mut it = Fixture::new(&["a", "b"]);
    it.push(1, &[1]).await.unwrap();
    put_custom(&it.fake, "catalogs.example.com", "", 1);
    it.settle(Duration::ZERO).await;
    it.settle(2 * GRACE_PERIOD).await;
    assert_eq!(it.fake.holders(1), ["a", "b"]);
    it.fake.delete(NAMESPACES, "", "shop");
    it.fake.put(NAMESPACES, "", "shop", &json!({}));
    it.settle(Duration::ZERO).await;
    assert!(it.store.list("shop").await.unwrap().items.is_empty());
    it.settle(GRACE_PERIOD).await;
    assert_eq!(it.n_records(), 0);
}
