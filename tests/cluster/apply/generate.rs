//! Random manifests, in which every optional part comes and goes and lists change their order.

use kontiki_base::random::{Random as _, SeededRandom};
use serde_json::{Value, json};

/// The `apiVersion`, kind and resource of the generated objects.
pub const KINDS: [(&str, &str, &str); 5] = [
    ("v1", "ConfigMap", "configmaps"),
    ("v1", "Secret", "secrets"),
    ("v1", "Service", "services"),
    ("apps/v1", "Deployment", "deployments"),
    ("example.com/v1", "Boat", "boats"),
];

pub struct Generator(pub SeededRandom);

impl Generator {
    pub fn one_in(&self, n: u64) -> bool {
        self.0.below(n) == 0
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.0.below(choices.len() as u64) as usize].clone()
    }

    /// An object with each of these fields, or without.
    fn some_of(&self, fields: Value) -> Value {
        let mut kept = serde_json::Map::new();
        for (name, value) in fields.as_object().unwrap() {
            if !self.one_in(3) {
                kept.insert(name.clone(), value.clone());
            }
        }
        Value::Object(kept)
    }

    /// Some of the items, in any order.
    fn list<const N: usize>(&self, items: [Value; N]) -> Vec<Value> {
        let mut kept = Vec::new();
        for item in items {
            if !self.one_in(3) {
                kept.push(item);
            }
        }
        kept.sort_by_cached_key(|_| self.0.bits());
        kept
    }

    fn word(&self) -> &'static str {
        self.pick(&["blue", "gray"])
    }

    fn words(&self) -> Value {
        self.some_of(json!({"a": self.word(), "b": self.word(), "c": self.word()}))
    }

    pub fn manifest(&self, version: &str, kind: &str, name: &str) -> Value {
        let mut finalizers = self.list([json!("example.com/a"), json!("example.com/b")]);
        // Their order means nothing, and kubectl only sometimes applies it.
        finalizers.sort_by_key(Value::to_string);
        let metadata =
            json!({"labels": self.words(), "annotations": self.words(), "finalizers": finalizers});
        let metadata = join(self.some_of(metadata), json!({"name": name}));
        let content = match kind {
            "ConfigMap" => {
                let text = format!("<a>\n{}\n</a>\n", self.word());
                self.some_of(json!({"data": join(self.words(), json!({"text": text}))}))
            }
            "Secret" => self.some_of(json!({"data": self.words(), "stringData": self.words()})),
            "Service" => json!({"spec": self.service()}),
            "Deployment" => json!({"spec": self.deployment()}),
            _ => {
                json!({"spec": self.some_of(json!({"map": self.words(), "nested": {"map": self.words()},
                "list": self.list(["a", "b"].map(|name| join(json!({"name": name}), self.words())))}))})
            }
        };
        join(content, json!({"apiVersion": version, "kind": kind, "metadata": metadata}))
    }

    fn service(&self) -> Value {
        let ports = self.list([80, 443, 8080].map(|port| {
            let optional =
                json!({"targetPort": self.word(), "protocol": self.pick(&["TCP", "UDP"])});
            join(json!({"name": format!("p{port}"), "port": port}), self.some_of(optional))
        }));
        let optional = json!({"ports": ports, "selector": self.words(), "publishNotReadyAddresses": self.one_in(2)});
        join(json!({"clusterIP": "None"}), self.some_of(optional))
    }

    /// It is paused, so that its controller adds no annotation.
    fn deployment(&self) -> Value {
        let mut containers = self.list(["log", "proxy"].map(|name| self.container(name)));
        containers.insert(self.pick(&[0, containers.len()]), self.container("web"));
        let volumes = self.list(["a", "b"].map(|name| {
            let sources = [json!({"emptyDir": {}}), json!({"configMap": {"name": self.word()}})];
            join(json!({"name": name}), self.pick(&sources))
        }));
        let tolerations =
            self.list(["a", "b"].map(|key| json!({"key": key, "operator": "Exists"})));
        let pod =
            json!({"volumes": volumes, "tolerations": tolerations, "nodeSelector": self.words()});
        let pod = join(json!({"containers": containers}), self.some_of(pod));
        let strategy = self.pick(&[
            json!({"type": "Recreate"}),
            json!({"type": "RollingUpdate"}),
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 2}}),
        ]);
        let labels = json!({"app": "web"});
        join(
            json!({"paused": true, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}),
            self.some_of(json!({"replicas": self.pick(&[0, 2]), "strategy": strategy})),
        )
    }

    fn container(&self, name: &str) -> Value {
        let env =
            self.list(["A", "B", "C"].map(|name| {
                join(json!({"name": name}), self.some_of(json!({"value": self.word()})))
            }));
        let requests = self.some_of(json!({"cpu": self.pick(&["0.5", "1"]), "memory": "1024Mi"}));
        let optional =
            json!({"env": env, "args": [self.word()], "resources": {"requests": requests}});
        join(json!({"name": name, "image": self.word()}), self.some_of(optional))
    }

    /// A patch by somebody else, such as an autoscaler or an injector.
    pub fn drift(&self, kind: &str) -> Value {
        let metadata = json!({"labels": {"a": "drifted", "foreign": self.word()}});
        let content = match kind {
            "ConfigMap" | "Secret" => json!({"data": {"b": "pink", "foreign": self.word()}}),
            "Service" => json!({"spec": {"ports": [{"name": "foreign", "port": 9000}]}}),
            "Deployment" => json!({"spec": {"replicas": 3, "template": {"spec": {"containers": [
                {"name": "foreign", "image": "i"}, {"name": "web", "env": [{"name": "FOREIGN"}]}]}}}}),
            _ => json!({"spec": {"map": {"foreign": self.word()}, "list": []}}),
        };
        join(content, self.some_of(json!({"metadata": metadata})))
    }
}

fn join(mut object: Value, others: Value) -> Value {
    object.as_object_mut().unwrap().extend(others.as_object().unwrap().clone());
    object
}
