//! Applies the same random files to two namespaces, with `kontiki apply` to one and with
//! `kubectl apply` to the other. Both must end up with the same objects, and `kontiki plan` must
//! have shown exactly the changes.
//!
//! `KONTIKI_APPLY_SEED` and `KONTIKI_APPLY_ROUNDS` select other and longer runs.

use std::collections::BTreeMap;

use kontiki_base::random::SeededRandom;
use kontiki_client::diff::between;
use kontiki_client::json::{items, text};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::manifests::planned;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use kontiki_tests::{LocalCluster, env_or};
use serde_json::{Value, json};

use super::generate::{Generator, KINDS};
use super::{BUNDLE, plan};

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const OURS: &str = "ours";
const THEIRS: &str = "theirs";
/// Who has written an object before the first round. These are also the names of the objects.
const ORIGINS: [&str; 4] = ["nobody", "kubectl", "helm", "server-side"];

struct Run {
    cluster: LocalCluster,
    objects: ObjectClient,
    generator: Generator,
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_and_apply_agree_with_kubectl() {
    let cluster = LocalCluster::up(1, 0);
    let path = cluster.scratch().join("setup.yaml");
    let namespaces = [OURS, THEIRS]
        .map(|name| format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}"));
    std::fs::write(&path, BUNDLE.to_owned() + &namespaces.join("\n---\n")).unwrap();
    cluster.run_ok(&["apply", "-f", path.to_str().unwrap()]);
    let kubeconfig = KubeconfigArgs::default().or_file(Some(cluster.kubeconfig()));
    let run = Run {
        objects: ObjectClient::connect(&kubeconfig).await.unwrap(),
        generator: Generator(SeededRandom::new(env_or("KONTIKI_APPLY_SEED", 1))),
        cluster,
    };
    run.create_origins().await;
    for round in 0..env_or("KONTIKI_APPLY_ROUNDS", 4) {
        run.round(round).await;
        run.drift().await;
    }
}

impl Run {
    fn manifests(&self, names: &[&str]) -> Vec<Value> {
        let all = KINDS.iter().flat_map(|kind| names.iter().map(move |name| (kind, name)));
        all.map(|((version, kind, _), name)| self.generator.manifest(version, kind, name)).collect()
    }

    fn write(&self, manifests: &[Value]) -> String {
        let path = self.cluster.scratch().join("objects.json");
        std::fs::write(&path, manifests.iter().map(Value::to_string).collect::<String>()).unwrap();
        path.display().to_string()
    }

    async fn kubectl(&self, verb: &[&str], namespace: &str, file: &str) -> anyhow::Result<String> {
        let args = [verb, &["-n", namespace, "-f", file]].concat();
        self.cluster.kubectl().run(&args).await
    }

    async fn create_origins(&self) {
        let helm: &[&str] = &["create", "--field-manager=helm"];
        // What Kontiki 0.2 has applied must behave as if kubectl had.
        let server_side: &[&str] = &["apply", "--server-side", "--field-manager=kontiki"];
        let apply: &[&str] = &["apply"];
        for (name, ours, theirs) in
            [("kubectl", apply, apply), ("helm", helm, helm), ("server-side", server_side, apply)]
        {
            let file = self.write(&self.manifests(&[name]));
            self.kubectl(ours, OURS, &file).await.unwrap();
            self.kubectl(theirs, THEIRS, &file).await.unwrap();
        }
    }

    async fn round(&self, round: u64) {
        let mut manifests = self.manifests(&ORIGINS);
        for manifest in manifests.iter_mut() {
            if round > 0 && self.generator.one_in(15) {
                manifest["metadata"]["labels"] = json!({"a": "not a label"});
            }
        }
        let file = self.write(&manifests);
        let before = self.stored(OURS).await;
        let (_, plan) = plan(&self.cluster, &["-n", OURS, "-f", &file]);
        assert_eq!(self.stored(OURS).await, before, "a plan changes nothing");
        let ours = self.cluster.kontiki(&[
            "apply",
            "-n",
            OURS,
            "-f",
            &file,
            "--check",
            text(&plan["index"]),
        ]);
        let theirs = self.kubectl(&["apply"], THEIRS, &file).await;
        assert_eq!(ours.status.success(), theirs.is_ok(), "{ours:?} {theirs:?}");
        let after = self.stored(OURS).await;
        let expected = self.stored(THEIRS).await;
        let printed = String::from_utf8_lossy(&ours.stdout);
        assert_eq!(items(&plan["changes"]).len(), manifests.len());
        for (change, manifest) in items(&plan["changes"]).iter().zip(&manifests) {
            let plural = self.objects.resource_of(manifest).unwrap().plural;
            let name = format!("{plural}/{}", text(&manifest["metadata"]["name"]));
            let old = before.get(&name);
            let new = after.get(&name);
            let context = format!(
                "round {round}, {name}\nfile: {manifest}\nbefore: {}\nplan: {change}",
                json!(old)
            );
            assert_eq!(json!(new), json!(expected.get(&name)), "{context}");
            let outcome = printed.lines().find_map(|it| it.strip_prefix(&format!("{name} ")));
            let action = match outcome {
                Some("created") => "create",
                Some("configured") => "update",
                Some(_) => "none",
                None => "refused",
            };
            assert_eq!(change["action"], action, "{context}");
            if let (Some(old), Some(new)) = (old, new) {
                let shown = items(&change["differences"]).iter();
                let shown =
                    shown.map(|it| json!({"path": it["path"], "old": it["old"], "new": it["new"]}));
                assert_eq!(shown.collect::<Vec<_>>(), differences(old, new), "{context}");
            }
        }
    }

    async fn drift(&self) {
        for (_, kind, plural) in KINDS {
            let name = self.generator.pick(&ORIGINS);
            let patch = self.generator.drift(kind);
            let type_ = match kind {
                "Boat" => "application/merge-patch+json",
                _ => "application/strategic-merge-patch+json",
            };
            for namespace in [OURS, THEIRS] {
                let path = self.objects.resource_named(plural).unwrap().path(namespace, name);
                let response =
                    self.objects.patch(&format!("{path}?fieldManager=other"), type_, &patch).await;
                response.unwrap().check().unwrap();
            }
        }
    }

    /// The generated objects of a namespace, without what tells them from their twins.
    async fn stored(&self, namespace: &str) -> BTreeMap<String, Value> {
        let mut found = BTreeMap::new();
        for (_, kind, plural) in KINDS {
            let path = self.objects.resource_named(plural).unwrap().path(namespace, "");
            let visit = |object: &Value| {
                let mut object = planned(object);
                object["kind"] = json!(kind);
                let metadata = object["metadata"].as_object_mut().unwrap();
                metadata.retain(|field, _| {
                    !["uid", "namespace", "creationTimestamp"].contains(&field.as_str())
                });
                if let Some(Value::String(record)) =
                    metadata.get_mut("annotations").and_then(|it| it.get_mut(LAST_APPLIED))
                {
                    *record = record.replace(namespace, "");
                }
                let name = text(&metadata["name"]).to_owned();
                if ORIGINS.contains(&name.as_str()) {
                    found.insert(format!("{plural}/{name}"), object);
                }
            };
            self.objects.list(&path, visit).await.unwrap();
        }
        found
    }
}

/// What a plan should show for this change.
fn differences(old: &Value, new: &Value) -> Vec<Value> {
    let [old, new] = [old, new].map(|object| {
        let mut object = object.clone();
        let metadata = object["metadata"].as_object_mut().unwrap();
        if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            annotations.remove(LAST_APPLIED);
        }
        metadata.retain(|_, value| *value != json!({}));
        object
    });
    let mut found = between(&old, &new);
    if secrets::is_secret(&new) {
        secrets::mask_differences(&mut found);
    }
    found.iter().map(|it| it.to_json()).collect()
}
