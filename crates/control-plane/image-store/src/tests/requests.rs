//! Tests of offers, uploads and pulls.

use axum::body::Body;
use futures::{StreamExt as _, stream};

use super::*;

#[tokio::test]
async fn upload_reaches_two_machines_and_the_next_sends_only_new_layers() {
    let it = Fixture::new(&["a", "b", "c", "d", "e", "f"]);
    let stored = it.push(1, &[1, 2]).await.unwrap();
    assert_eq!((stored.nodes.len(), stored.warnings.len()), (2, 0));
    it.push(2, &[1, 3]).await.unwrap();
    assert_eq!(it.fake.holders(2), it.fake.holders(1));
    assert_eq!(it.push(1, &[1, 2]).await.unwrap(), stored);
    let whole = vec![layer(1), layer(2)];
    let edit = vec![layer(3)];
    assert_eq!(it.fake.state.lock().received, [whole.clone(), whole, edit.clone(), edit]);
    let list = it.store.list("shop").await.unwrap();
    assert_eq!((list.items.len(), list.capable_nodes, list.machines), (2, 6, 6));
    assert!(it.store.list("sho").await.unwrap().items.is_empty());
    assert_eq!(it.store.summary(), Summary { n_images: 2, ..Summary::default() });
}

#[tokio::test]
async fn failed_second_copy_is_a_warning() {
    let it = Fixture::new(&["a", "b"]);
    it.fake.state.lock().broken.insert("b".into());
    let stored = it.push(1, &[1]).await.unwrap();
    assert_eq!(stored.nodes, ["a"]);
    assert!(stored.warnings[0].contains("node b: it has no session"), "{:?}", stored.warnings);
    assert_eq!(it.store.summary().single_copies, [image(1)]);
    assert!(Fixture::new(&["a"]).push(1, &[1]).await.unwrap().warnings.is_empty());
}

#[tokio::test]
async fn adopted_image_is_recorded_as_the_node_describes_it() {
    let it = Fixture::new(&["a", "b"]);
    it.fake.state.lock().images.insert("a".into(), [(image(1), description(&[1]))].into());
    let stored = it.push(1, &[7]).await.unwrap();
    assert_eq!((stored.description, stored.nodes.len()), (description(&[1]), 2));
}

#[tokio::test]
async fn bad_offers_and_transfers_are_refused_and_leave_no_record() {
    let it = Fixture::new(&["a"]);
    let mut offer = Offer { description: description(&[1]), engine_id: None };
    offer.description.architecture = "arm64".into();
    let message = it.store.offer(&image(1), &offer).await.unwrap_err().message;
    for part in ["for linux/arm64", "run linux/amd64", "`platform: linux/amd64`", "--platform"] {
        assert!(message.contains(part), "{message}");
    }
    let unoffered = transfer(Some(&offer.description), &[layer(1)]);
    let refusal = it.store.upload(&image(1), "a", unoffered.into()).await.unwrap_err();
    assert_eq!(refusal.message, message);
    offer.description.layers = vec!["sha256:../../key.age".into()];
    assert_eq!(it.store.offer(&image(1), &offer).await.unwrap_err().reason, Reason::BadRequest);
    for (node, cause) in [("a", "a layer is missing"), ("b", "cannot store images")] {
        let incomplete = transfer(Some(&description(&[2])), &[]);
        let refusal = it.store.upload(&image(2), node, incomplete.into()).await.unwrap_err();
        assert!(
            refusal.reason == Reason::BadRequest && refusal.message.contains(cause),
            "{refusal}"
        );
    }
    it.fake.delete(NAMESPACES, "", "shop");
    assert_eq!(it.push(3, &[1]).await.unwrap_err().reason, Reason::NotFound);
    assert_eq!(it.n_records(), 0);
}

#[tokio::test(start_paused = true)]
async fn slow_upload_succeeds_but_a_stalled_one_ends() {
    let it = Fixture::new(&["a"]);
    let text = transfer(Some(&description(&[1])), &[layer(1)]);
    let drip = stream::iter(text.clone().into_bytes()).then(|byte| async move {
        tokio::time::sleep(Duration::from_secs(200)).await;
        anyhow::Ok(vec![byte])
    });
    it.store.upload(&image(1), "a", Body::from_stream(drip)).await.unwrap();
    let silent = Body::from_stream(stream::pending::<anyhow::Result<Vec<u8>>>());
    let error = it.store.upload(&image(2), "a", silent).await.unwrap_err();
    assert!(error.message.contains("stalled"), "{error}");
    it.fake.state.lock().hanging.insert("a".into());
    let error = it.store.upload(&image(2), "a", text.into()).await.unwrap_err();
    assert!(error.message.contains("stalled"), "{error}");
}

#[tokio::test]
async fn new_node_gets_the_image_of_its_pod_from_any_holder() {
    let it = Fixture::new(&["a", "b"]);
    it.push(1, &[1]).await.unwrap();
    for (node, broken) in [("c", "a"), ("d", "b")] {
        it.fake.add_node(node);
        assert_eq!(it.store.pull(&image(1), node).await.unwrap_err().reason, Reason::Forbidden);
        it.fake.run_pod(node, 1);
        it.fake.state.lock().broken.insert(broken.into());
        assert!(it.store.pull(&image(1), node).await.unwrap().nodes.contains(&node.to_owned()));
    }
    assert_eq!(it.fake.holders(1), ["a", "b", "c", "d"]);
    it.fake.run_pod("d", 2);
    assert_eq!(it.store.pull(&image(2), "d").await.unwrap_err().reason, Reason::NotFound);
}
