//! Generates random nodes, pods, claims and volumes. Names and values come from small sets, so that
//! constraints often interact.

use kontiki_base::random::{Random as _, SeededRandom};
use serde_json::{Value, json};

pub const ZONE: &str = "topology.kubernetes.io/zone";
pub const HOST: &str = "kubernetes.io/hostname";
pub const CLASS: &str = "later";

pub struct Generator(SeededRandom);

impl Generator {
    pub fn new(seed: u64) -> Self {
        Self(SeededRandom::new(seed))
    }

    pub fn below(&self, bound: u64) -> u64 {
        self.0.below(bound)
    }

    pub fn one_in(&self, n: u64) -> bool {
        self.below(n) == 0
    }

    fn pick<'a>(&self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len() as u64) as usize]
    }

    pub fn node(&self, name: &str) -> Value {
        let mut node = json!({
            "metadata": {"name": name, "labels": {HOST: name}}, "spec": {},
            "status": {"allocatable": {"cpu": self.pick(&["1", "2", "4"]), "memory": "8Gi", "pods": self.pick(&["3", "9"])}},
        });
        if !self.one_in(5) {
            node["metadata"]["labels"][ZONE] = json!(self.pick(&["a", "b", "c"]));
        }
        if self.one_in(2) {
            node["metadata"]["labels"]["disk"] = json!(self.pick(&["1", "2"]));
        }
        if self.one_in(4) {
            let effect = self.pick(&["NoSchedule", "NoExecute", "PreferNoSchedule"]);
            node["spec"]["taints"] =
                json!([{"key": "only", "value": self.pick(&["x", "y"]), "effect": effect}]);
        }
        if self.one_in(8) {
            node["spec"]["unschedulable"] = json!(true);
        }
        node
    }

    fn labels(&self) -> Value {
        let mut labels = json!({"app": self.pick(&["web", "db"])});
        if self.one_in(2) {
            labels["version"] = json!(self.pick(&["1", "2"]));
        }
        labels
    }

    fn selector(&self) -> Value {
        match self.below(8) {
            0 => json!({}),
            1 => json!({"matchExpressions": [{"key": "version", "operator": "Exists"}]}),
            2 => {
                json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["db"]}]})
            }
            _ => json!({"matchLabels": {"app": self.pick(&["web", "db"])}}),
        }
    }

    fn pod_term(&self) -> Value {
        let mut term =
            json!({"topologyKey": self.pick(&[ZONE, HOST]), "labelSelector": self.selector()});
        match self.below(6) {
            0 => term["namespaces"] = json!(["b"]),
            1 => term["namespaceSelector"] = json!({"matchLabels": {"team": "red"}}),
            2 => term["namespaceSelector"] = json!({}),
            _ => {}
        }
        match self.below(8) {
            0 => term["matchLabelKeys"] = json!(["version"]),
            1 => term["mismatchLabelKeys"] = json!(["version"]),
            _ => {}
        }
        term
    }

    fn spread(&self) -> Value {
        let mut spread = json!({
            "topologyKey": self.pick(&[ZONE, HOST]), "labelSelector": self.selector(), "maxSkew": 1 + self.below(2),
            "whenUnsatisfiable": self.pick(&["DoNotSchedule", "DoNotSchedule", "ScheduleAnyway"]),
        });
        let mut maybe = |field: &str, value: Value| {
            if self.one_in(3) {
                spread[field] = value;
            }
        };
        maybe("nodeAffinityPolicy", json!(self.pick(&["Honor", "Ignore"])));
        maybe("nodeTaintsPolicy", json!(self.pick(&["Honor", "Ignore"])));
        maybe("matchLabelKeys", json!(["version"]));
        if spread["whenUnsatisfiable"] == "DoNotSchedule" && self.one_in(3) {
            spread["minDomains"] = json!(1 + self.below(4));
        }
        spread
    }

    fn node_term(&self) -> Value {
        match self.below(5) {
            0 => {
                json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1", "n2"]}]})
            }
            1 => json!({"matchExpressions": [{"key": "disk", "operator": "Gt", "values": ["1"]}]}),
            2 => json!({"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]}),
            _ => {
                json!({"matchExpressions": [{"key": ZONE, "operator": self.pick(&["In", "NotIn"]), "values": ["a", "b"]}]})
            }
        }
    }

    pub fn pod(&self, name: &str) -> Value {
        let cpu = self.pick(&["0", "100m", "500m", "1", "3"]);
        let mut pod = json!({
            "metadata": {"name": name, "uid": name, "namespace": self.pick(&["a", "a", "b"]), "labels": self.labels()},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
        });
        let spec = &mut pod["spec"];
        const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
        for (rule, n) in [("podAffinity", 5), ("podAntiAffinity", 4)] {
            if self.one_in(n) {
                let terms: Vec<Value> = (0..=self.below(2)).map(|_| self.pod_term()).collect();
                spec["affinity"][rule] = json!({REQUIRED: terms});
            }
            if self.one_in(6) {
                const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
                let term =
                    json!([{"weight": 1 + self.below(100), "podAffinityTerm": self.pod_term()}]);
                spec["affinity"][rule][PREFERRED] = term;
            }
        }
        if self.one_in(6) {
            let terms: Vec<Value> = (0..=self.below(2)).map(|_| self.node_term()).collect();
            spec["affinity"]["nodeAffinity"] = json!({REQUIRED: {"nodeSelectorTerms": terms}});
        }
        if self.one_in(8) {
            spec["nodeSelector"] = json!({"disk": "1"});
        }
        if self.one_in(3) {
            let spreads: Vec<Value> = (0..=self.below(2)).map(|_| self.spread()).collect();
            spec["topologySpreadConstraints"] = json!(spreads);
        }
        match self.below(8) {
            0 => spec["tolerations"] = json!([{"operator": "Exists"}]),
            1 => spec["tolerations"] = json!([{"key": "only", "operator": "Equal", "value": "x"}]),
            2 => {
                spec["tolerations"] =
                    json!([{"key": "only", "operator": "Exists", "effect": "NoSchedule"}])
            }
            _ => {}
        }
        if self.one_in(6) {
            let mut port = json!({"containerPort": 80, "hostPort": 80 + self.below(2)});
            if self.one_in(2) {
                port["hostIP"] = json!(self.pick(&["10.0.0.1", "10.0.0.2"]));
            }
            spec["containers"][0]["ports"] = json!([port]);
        }
        if self.one_in(6) {
            let mut init = json!({"name": "i", "resources": {"requests": {"cpu": "700m"}}});
            if self.one_in(2) {
                init["restartPolicy"] = json!("Always");
            }
            spec["initContainers"] = json!([init]);
            spec["overhead"] = json!({"cpu": "50m"});
        }
        if pod["metadata"]["namespace"] == "a" && self.one_in(5) {
            let claim = format!("c{}", self.below(5));
            let source = json!({"claimName": claim});
            pod["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": source}]);
        }
        pod
    }

    /// Returns a claim and, if it is bound, its volume.
    pub fn claim(&self, name: &str) -> (Value, Option<Value>) {
        let mode = self.pick(&["ReadWriteOnce", "ReadWriteOncePod"]);
        let mut claim = json!({
            "metadata": {"name": name, "namespace": "a"}, "status": {"phase": "Pending"},
            "spec": {"accessModes": [mode], "storageClassName": CLASS},
        });
        if self.one_in(2) {
            return (claim, None);
        }
        let name = format!("v-{name}");
        claim["spec"]["volumeName"] = json!(name);
        claim["status"]["phase"] = json!("Bound");
        let csi = json!({"driver": "disks", "volumeHandle": name});
        let mut volume = json!({"metadata": {"name": name}, "spec": {"csi": csi}});
        if self.one_in(2) {
            let terms =
                json!([{"matchExpressions": [{"key": ZONE, "operator": "In", "values": ["a"]}]}]);
            volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": terms}});
        }
        (claim, Some(volume))
    }
}
