//! Validation of components' writes, and of updates to objects that are stored although they are
//! invalid.

use futures::future::BoxFuture;
use kontiki_base::resources::PODS;
use kontiki_base::status::Reason;
use kontiki_kinds::core::{event, namespace, pod};
use kontiki_state::{Command, OpResult, Proposal, State};

use super::*;
use crate::testing::{component, create_op, ready, update_op};

struct Cluster(State);

impl Cluster {
    /// A store with the namespace `default` and one pod, which is not validated.
    fn with_pod(mut pod: Value) -> Self {
        pod::KIND.default(&mut pod);
        FieldManager::new(&pod::KIND, "kubectl", "2026-01-01T00:00:00Z").update(None, &mut pod);
        let mut cluster = Self(State::new());
        cluster.apply(vec![
            create_op(&namespace::KIND, json!({"metadata": {"name": "default"}})),
            create_op(&pod::KIND, pod),
        ]);
        cluster
    }

    fn apply(&mut self, ops: Vec<Op>) {
        assert!(!ops.is_empty());
        let proposals = vec![Proposal::transaction(ops)];
        let applied = self.0.apply(self.0.snapshot().index() + 1, 1, &Command::Batch { proposals });
        assert!(applied.results[0].iter().all(OpResult::is_done));
    }

    fn agent(&self) -> Component {
        component(&self.0.snapshot(), 0, 1, Actor::Node("n1".into()))
    }

    fn pod(&self) -> Arc<Object> {
        self.0.snapshot().find(PODS, "default", "web").unwrap()
    }

    fn update(&self, edit: impl FnOnce(&mut Value)) -> Result<Vec<Op>, Status> {
        let mut new = self.pod().value();
        edit(&mut new);
        ready(self.agent().update(&pod::KIND, &self.pod(), new, None))
    }

    fn report(&self, status: Value) -> Result<Vec<Op>, Status> {
        ready(self.agent().update_pod_status(&self.pod(), |_| Some(status)))
    }
}

fn valid_pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "namespace": "default", "uid": "u", "labels": {"a": "1"}, "finalizers": ["example.com/x"]},
        "spec": {"nodeName": "n1", "containers": [{"name": "c", "image": "i", "args": ["\"spec\":{"]}]},
        "status": {"phase": "Pending"}})
}

/// A pod with a label that is too long, and a request above its limit.
fn invalid_pod() -> Value {
    let mut pod = valid_pod();
    pod["metadata"]["labels"]["a"] = "x".repeat(64).into();
    pod["spec"]["containers"][0]["resources"] =
        json!({"requests": {"cpu": "2"}, "limits": {"cpu": "1"}});
    pod
}

#[test]
fn invalid_creates_updates_and_statuses_are_rejected() {
    let cluster = Cluster::with_pod(valid_pod());
    let mut other = invalid_pod();
    other["metadata"]["name"] = "other".into();
    let create = ready(cluster.agent().create(&pod::KIND, other, Ownership::AllFields));
    let update = cluster.update(|pod| pod["spec"]["hostNetwork"] = true.into());
    let update_of_status = cluster.update(|pod| pod["status"]["podIPs"] = json!([{"ip": "x"}]));
    let report = cluster.report(json!({"podIPs": [{"ip": "x"}]}));
    for (result, field) in [
        (create, "resources.requests"),
        (update, "spec"),
        (update_of_status, "status.podIPs"),
        (report, "status.podIPs"),
    ] {
        let error = result.unwrap_err();
        assert!(error.reason == Reason::Invalid && error.message.contains(field), "{error:?}");
    }
}

#[test]
fn stored_invalid_pod_can_be_updated_and_deleted() {
    let mut cluster = Cluster::with_pod(invalid_pod());
    cluster.apply(cluster.report(json!({"phase": "Running"})).unwrap());
    cluster.apply(cluster.update(|pod| pod["metadata"]["labels"]["b"] = "2".into()).unwrap());

    let old = cluster.pod().value();
    let mut new = old.clone();
    new["spec"]["containers"][0]["image"] = "other".into();
    let registry = cluster.agent().registry;
    registry.validate_update(&pod::KIND, None, new.clone(), &old).unwrap();
    new["metadata"]["labels"]["a"] = "y".repeat(64).into();
    let error = registry.validate_update(&pod::KIND, None, new, &old).unwrap_err();
    assert!(error.message.contains("yyy") && !error.message.contains("requests"), "{error:?}");

    cluster.apply(
        ready(cluster.agent().delete(&pod::KIND, &cluster.pod(), None, None, |_| Ok(()))).unwrap(),
    );
    cluster.apply(ready(cluster.agent().finish_pod_deletion(&cluster.pod())).unwrap());
    cluster.apply(cluster.update(|pod| pod["metadata"]["finalizers"] = json!([])).unwrap());
    assert_eq!(cluster.0.snapshot().count(PODS), 0);
}

#[test]
fn object_that_does_not_decode_can_be_deleted_but_not_updated() {
    let cluster = Cluster::with_pod(valid_pod());
    let pod = cluster.pod();
    let key = pod.key.clone();
    let header = pod.header.clone();
    let broken = Object::new(key, pod.revision, pod.created, header, "{".into());
    let updated = ready(cluster.agent().update(&pod::KIND, &broken, valid_pod(), None));
    assert_eq!(updated.unwrap_err().reason, Reason::InternalError);
    let deleted = ready(cluster.agent().delete(&pod::KIND, &broken, None, None, |_| Ok(())));
    assert!(matches!(deleted.unwrap()[..], [Op::Delete { .. }]));
}

#[test]
fn partial_status_update_equals_a_full_one() {
    let cluster = Cluster::with_pod(valid_pod());
    let status = json!({"phase": "Running", "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]});
    let mut new = cluster.pod().value();
    new["status"] = status.clone();
    let full =
        ready(cluster.agent().update(&pod::KIND, &cluster.pod(), new, Some(Subresource::Status)));
    assert_eq!(cluster.report(status).unwrap(), full.unwrap());
}

/// Adds entries to the pod's managed fields, as `(manager, apiVersion, fieldsV1)`.
fn add_managers(cluster: &mut Cluster, managers: &[(String, &str, Value)]) {
    let mut pod = cluster.pod().value();
    let entries = pod["metadata"]["managedFields"].as_array_mut().unwrap();
    entries.extend(managers.iter().map(|(manager, version, fields)| {
        json!({"manager": manager, "operation": "Update", "apiVersion": version, "time": "2025-01-01T00:00:00Z",
            "fieldsType": "FieldsV1", "fieldsV1": fields})
    }));
    cluster.apply(vec![update_op(&pod::KIND, cluster.pod().revision, pod)]);
}

#[test]
fn partial_status_updates_change_managed_fields_like_full_ones() {
    let label = json!({"f:metadata": {"f:labels": {"f:a": {}}}});
    let phase = json!({"f:status": {"f:phase": {}}});
    let both = json!({"f:spec": {"f:nodeName": {}}, "f:status": {"f:phase": {}}});
    for n_others in 0..12 {
        let mut cluster = Cluster::with_pod(valid_pod());
        let mut managers = vec![
            ("phase".to_owned(), "v1", phase.clone()),
            ("both".to_owned(), "v1", both.clone()),
            ("gone".to_owned(), "v0", label.clone()),
        ];
        managers.extend((0..n_others).map(|n| (format!("other-{n}"), "v1", label.clone())));
        add_managers(&mut cluster, &managers);
        for status in [
            json!({"phase": "Running", "message": "a"}),
            json!({"phase": "Running", "message": "b"}),
            json!({"phase": "Failed"}),
        ] {
            let mut agent = cluster.agent();
            let stored = cluster.pod();
            let mut new = stored.value();
            new["status"] = status.clone();
            let full = ready(agent.update(&pod::KIND, &stored, new, Some(Subresource::Status)));
            let partial = cluster.report(status).unwrap();
            assert_eq!(partial, full.unwrap(), "{n_others}");
            cluster.apply(partial);
        }
    }
}

#[test]
fn update_has_the_same_result_without_decoding_the_stored_managed_fields() {
    let mut cluster = Cluster::with_pod(valid_pod());
    // The name of this manager is invalid, but stored already.
    let label = json!({"f:metadata": {"f:labels": {"f:a": {}}}});
    add_managers(&mut cluster, &[("m".repeat(129), "v1", label)]);
    type Edit = fn(&mut Value);
    let edits: [(Edit, usize); 4] = [
        (|_| (), 0),
        (|pod| pod["metadata"]["labels"]["a"] = "2".into(), 1),
        (|pod| pod["status"]["phase"] = "Running".into(), 1),
        (|pod| _ = pod["metadata"]["managedFields"].as_array_mut().unwrap().pop(), 1),
    ];
    for (edit, n_ops) in edits {
        let mut new = cluster.pod().value();
        edit(&mut new);
        let mut with_text = cluster.agent();
        let mut with_tree = cluster.agent();
        with_tree.admission = Arc::new(ExpectsManagedFields);
        let [text, tree] = [&mut with_text, &mut with_tree].map(|writer| {
            ready(writer.update(&pod::KIND, &cluster.pod(), new.clone(), None))
                .map_err(|status| status.message)
        });
        assert_eq!(text, tree);
        assert_eq!(text.unwrap().len(), n_ops);
    }
}

#[test]
fn delete_has_the_same_bytes_with_managed_fields_as_text() {
    let cluster = Cluster::with_pod(valid_pod());
    let mut with_text = cluster.agent();
    let mut with_tree = cluster.agent();
    with_tree.admission = Arc::new(ExpectsManagedFields);
    let [text, tree] = [&mut with_text, &mut with_tree]
        .map(|writer| ready(writer.delete(&pod::KIND, &cluster.pod(), None, None, |_| Ok(()))));
    let ops = text.unwrap();
    assert!(matches!(ops[..], [Op::Update { .. }]));
    assert_eq!(ops, tree.unwrap());
}

#[test]
fn container_restart_is_validated_against_the_restart_policy() {
    let status = |state: Value| json!({"containerStatuses": [{"name": "c", "state": state}]});
    let rules = json!([{"action": "Restart", "exitCodes": {"operator": "In", "values": [1]}}]);
    for (policy, own_policy, rules, is_valid) in [
        ("Always", None, None, true),
        ("Never", None, None, false),
        ("Never", Some("OnFailure"), None, true),
        ("Never", Some("Never"), Some(rules), true),
    ] {
        let mut pod = valid_pod();
        pod["spec"]["restartPolicy"] = policy.into();
        pod["spec"]["containers"][0]["restartPolicy"] = own_policy.into();
        pod["spec"]["containers"][0]["restartPolicyRules"] = rules.into();
        pod["status"] = status(json!({"terminated": {"exitCode": 1}}));
        let result = Cluster::with_pod(pod).report(status(json!({"running": {}})));
        assert_eq!(result.is_ok(), is_valid, "{policy}: {result:?}");
    }
}

/// Simulates a webhook, which has to see the managed fields.
struct ExpectsManagedFields;

impl Admission for ExpectsManagedFields {
    fn handles(&self, _: &Attributes<'_>) -> bool {
        true
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Attributes<'a>,
        new: &'a mut LazyObject,
    ) -> BoxFuture<'a, Result<(), Status>> {
        assert!(Meta::new(new.whole().unwrap()).has_managed_fields());
        Box::pin(async { Ok(()) })
    }

    fn validate<'a>(
        &'a self,
        write: &'a Attributes<'a>,
        _: Option<&'a mut LazyObject>,
        _: &'a mut Vec<Op>,
    ) -> BoxFuture<'a, Result<(), Status>> {
        if let Some(old) = write.old {
            assert!(old["metadata"]["managedFields"][0]["fieldsV1"].is_object());
        }
        Box::pin(async { Ok(()) })
    }
}

/// Creates the objects with managed fields as text and as a tree, and returns how many were
/// accepted.
fn assert_same_creates(kind: &Kind, objects: impl IntoIterator<Item = Value>) -> usize {
    let cluster = Cluster::with_pod(valid_pod());
    let mut with_text = cluster.agent();
    let mut with_tree = cluster.agent();
    with_tree.admission = Arc::new(ExpectsManagedFields);
    let mut n_accepted = 0;
    for object in objects {
        let [text, tree] = [&mut with_text, &mut with_tree].map(|writer| {
            ready(writer.create(kind, object.clone(), Ownership::AllFields))
                .map_err(|status| status.message)
        });
        assert_eq!(text, tree, "{object}");
        n_accepted += usize::from(text.is_ok_and(|ops| ops.len() == 1));
    }
    n_accepted
}

#[test]
fn events_have_the_same_bytes_with_managed_fields_as_text() {
    let optional = [
        ("type", json!("Warning")),
        ("reason", json!("")),
        ("message", json!("\",\"metadata\":{\"name\":\"x\"}\\\n\u{0}é")),
        ("count", json!(3)),
        ("firstTimestamp", json!("2026-01-01T00:00:00Z")),
        ("source", json!({"component": "kubelet", "host": "n\"1"})),
        ("reportingComponent", json!("kubelet")),
        ("related", json!({"kind": "Node", "name": "n1"})),
        // This field makes the Event invalid.
        ("involvedObject", json!({"namespace": "other"})),
    ];
    let n_events = 1_usize << optional.len();
    let events = (0..n_events).map(|mask| {
        let mut event = json!({"metadata": {"name": "web.1", "namespace": "default"},
            "involvedObject": {"kind": "Pod", "namespace": "default", "name": "web"}});
        for (idx, (field, value)) in optional.iter().enumerate() {
            if mask & (1 << idx) != 0 {
                event[*field] = value.clone();
            }
        }
        event
    });
    assert_eq!(assert_same_creates(&event::KIND, events), n_events / 2);
}

#[test]
fn replicas_have_the_same_bytes_with_managed_fields_as_text() {
    let replica = |image: &str| {
        json!({"metadata": {"generateName": "web-", "namespace": "default"},
            "spec": {"containers": [{"name": "c", "image": image}]}})
    };
    let replicas = ["a", "a", "b"].map(replica);
    assert_eq!(assert_same_creates(&pod::KIND, replicas), 3);
}
