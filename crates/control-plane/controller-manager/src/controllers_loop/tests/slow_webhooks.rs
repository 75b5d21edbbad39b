//! Tests of the controllers when a webhook does not answer for one namespace.

use kontiki_base::status::Status;
use kontiki_registry::{Admission, Attributes, LazyObject};
use tokio::sync::watch;

use super::*;
use crate::controllers_loop::pipeline::MAX_ADMITTING;

/// A webhook that blocks the pods of the namespace `red` until the channel holds `true`.
struct SlowWebhook(watch::Receiver<bool>);

impl Admission for SlowWebhook {
    fn handles(&self, write: &Attributes<'_>) -> bool {
        write.namespace == "red" && *write.kind.resource() == *PODS
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async {
            self.0.clone().wait_for(|answers| *answers).await.unwrap();
            Ok(())
        })
    }

    fn validate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        _: Option<&'a mut LazyObject>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async { Ok(()) })
    }
}

async fn create_replica_sets(backend: &LocalStore, namespace: &str, count: usize) {
    backend.create("namespaces", json!({"metadata": {"name": namespace}})).await;
    for name in (0..count).map(|idx| format!("web-{idx}")) {
        let labels = json!({"app": name});
        let template = json!({"metadata": {"labels": labels},
            "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let replica_set = json!({"metadata": {"name": name, "namespace": namespace},
            "spec": {"selector": {"matchLabels": labels}, "template": template}});
        backend.create("replicasets.apps", replica_set).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_webhook_of_one_namespace_holds_up_no_controller_in_another() {
    let backend = LocalStore::default();
    let answers = watch::Sender::new(false);
    let n_pods = |namespace| backend.store.snapshot().list(PODS, Some(namespace), None).count();
    let scenario = async {
        create_replica_sets(&backend, "red", MAX_ADMITTING).await;
        settle().await;
        create_replica_sets(&backend, "blue", 1).await;
        settle().await;
        assert_eq!(["red", "blue"].map(n_pods), [0, 1]);
        answers.send_replace(true);
        settle().await;
        assert_eq!(n_pods("red"), MAX_ADMITTING);
    };
    let admission = Arc::new(SlowWebhook(answers.subscribe()));
    let options = Options { only: Some(&["replicaset-controller"]), admission, ..options() };
    tokio::select! {
        ended = run(fenced(backend.clone()), options, Duration::ZERO) => panic!("controllers ended: {ended:?}"),
        () = scenario => {}
    }
}
