//! kubectl command lines in the order that they run, each with its expected output.

use super::{Line, line, piped};

const WEB: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: applied, labels: {app: applied}}
spec:
  replicas: 1
  selector: {matchLabels: {app: applied}}
  template:
    metadata: {labels: {app: applied}}
    spec: {containers: [{name: web, image: "kontiki-sample:v1"}]}
"#;

const WEB_CHANGED: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: applied, labels: {app: applied}}
spec:
  replicas: 2
  selector: {matchLabels: {app: applied}}
  template:
    metadata: {labels: {app: applied}}
    spec: {containers: [{name: web, image: "kontiki-sample:v2"}]}
"#;

const CONFIG: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: served}
data: {a: b}
"#;

const CONFIG_CHANGED: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: served}
data: {a: c}
"#;

const PRUNED: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: pruned, labels: {set: p}}
data: {a: b}
"#;

const KEPT: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: kept, labels: {set: p}}
data: {a: b}
"#;

const ROLES: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reconciled, namespace: default}
rules: [{apiGroups: [""], resources: [pods], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reconciled, namespace: default}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reconciled}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: jane}]
"#;

/// Every `kubectl create` generator.
pub(super) const CREATE: &[Line] = &[
    line("create namespace team", &["namespace/team created"]),
    line("create configmap cm --from-literal=k=v", &["configmap/cm created"]),
    line("create secret generic s --from-literal=k=v", &["secret/s created"]),
    line(
        "create secret docker-registry pull --docker-server=r --docker-username=u --docker-password=p",
        &["secret/pull created"],
    ),
    line("create serviceaccount robot", &["serviceaccount/robot created"]),
    line(
        "create deployment web --image=kontiki-sample:v1 --replicas=2 --port=8080",
        &["deployment.apps/web created"],
    ),
    line("create service clusterip inner --tcp=80:8080", &["service/inner created"]),
    line("create service nodeport outer --tcp=80:8080", &["service/outer created"]),
    line("create service loadbalancer front --tcp=80:8080", &["service/front created"]),
    line("create service externalname away --external-name=example.com", &["service/away created"]),
    line(
        "create job once --image=kontiki-sample:v1 -- /kontiki-sample --once",
        &["job.batch/once created"],
    ),
    line(
        "create cronjob daily --image=kontiki-sample:v1 --schedule=@daily",
        &["cronjob.batch/daily created"],
    ),
    line("create job by-hand --from=cronjob/daily", &["job.batch/by-hand created"]),
    line("create quota limits --hard=pods=100", &["resourcequota/limits created"]),
    line(
        "create poddisruptionbudget guard --selector=app=web --min-available=1",
        &["guard created"],
    ),
    line(
        "create priorityclass high --value=1000",
        &["priorityclass.scheduling.k8s.io/high created"],
    ),
    line(
        "create ingress in --rule=example.com/=inner:80",
        &["ingress.networking.k8s.io/in created"],
    ),
    line(
        "create role reader --verb=get,list --resource=pods",
        &["role.rbac.authorization.k8s.io/reader created"],
    ),
    line("create clusterrole all-reader --verb=get --resource=nodes", &["all-reader created"]),
    line(
        "create rolebinding readers --role=reader --serviceaccount=default:robot",
        &["readers created"],
    ),
    line("create clusterrolebinding all --clusterrole=all-reader --user=ann", &["all created"]),
    line("create token robot", &["."]),
    line("run alone --image=kontiki-sample:v1 --restart=Never -- --once", &["pod/alone created"]),
    line(
        "expose deployment web --port=80 --target-port=8080 --name=exposed",
        &["service/exposed exposed"],
    ),
    line("autoscale deployment web --min=1 --max=3", &["web autoscaled"]),
];

/// Client-side and server-side apply.
pub(super) const APPLY: &[Line] = &[
    piped("apply -f -", WEB, &["deployment.apps/applied created"]),
    piped("apply -f -", WEB, &["deployment.apps/applied unchanged"]),
    piped("apply --dry-run=server -f -", WEB_CHANGED, &["configured (server dry run)"]),
    piped("apply -f -", WEB_CHANGED, &["deployment.apps/applied configured"]),
    piped(
        "apply --server-side --field-manager=one -f -",
        CONFIG,
        &["configmap/served serverside-applied"],
    ),
    piped(
        "apply --server-side --field-manager=two --force-conflicts -f -",
        CONFIG_CHANGED,
        &["serverside-applied"],
    ),
    line("get configmap served --show-managed-fields -o yaml", &["manager: two"]),
    piped("apply -f -", PRUNED, &["configmap/pruned created"]),
    piped(
        "apply --prune -l set=p --prune-allowlist=core/v1/ConfigMap -f -",
        KEPT,
        &["kept created", "pruned pruned"],
    ),
    piped("replace -f -", CONFIG, &["configmap/served replaced"]),
    // No differences, so kubectl exits with 0.
    piped("diff -f -", CONFIG, &[]),
    piped(
        "auth reconcile -f -",
        ROLES,
        &[
            "role.rbac.authorization.k8s.io/reconciled reconciled",
            "rolebinding.rbac.authorization.k8s.io/reconciled reconciled",
        ],
    ),
    line("apply view-last-applied deployment/applied", &["kontiki-sample:v2"]),
];

/// Read-only commands and output formats.
pub(super) const GET: &[Line] = &[
    line("get all", &["deployment.apps/web", "service/inner", "NAME"]),
    line("get deployments -o wide", &["CONTAINERS", "kontiki-sample:v1"]),
    line("get deployment web -o json", &["\"kind\": \"Deployment\""]),
    line("get deployment web -o yaml", &["kind: Deployment"]),
    line("get deployments -o name", &["deployment.apps/web"]),
    line("get deployment web -o go-template={{.kind}}", &["Deployment"]),
    line("get deployment web -o jsonpath-as-json={.spec.replicas}", &["2"]),
    line("get deployment web --subresource=status -o name", &["deployment.apps/web"]),
    line("get deployment web -o jsonpath={.spec.replicas}", &["2"]),
    line("get deployments -o custom-columns=N:.metadata.name,R:.spec.replicas", &["N ", "web"]),
    line("get configmaps --sort-by=.metadata.name", &["cm"]),
    line("get pods -l app=web --show-labels", &["app=web"]),
    line("get pods --field-selector=metadata.name=alone", &["alone"]),
    line("get pods -A --chunk-size=1", &["NAMESPACE"]),
    line("get --raw /api/v1/namespaces/default", &["\"name\":\"default\""]),
    line("get events", &["LAST SEEN"]),
    line("events", &["LAST SEEN"]),
    line("events --for=pod/alone", &["Pod/alone"]),
    line("get componentstatuses", &["scheduler", "controller-manager", "store-", "Healthy"]),
    line(
        "get --raw /api/v1/namespaces/default/pods/alone/ephemeralcontainers",
        &["\"kind\":\"Pod\""],
    ),
    line("cluster-info dump", &["\"kind\": \"NodeList\""]),
    line("version -o json", &["serverVersion"]),
    line("describe deployment web", &["StrategyType:", "NewReplicaSet:"]),
    line("describe pod alone", &["Containers:"]),
    line("describe service inner", &["Endpoints:"]),
    line("explain deployment.spec.strategy.rollingUpdate", &["maxSurge"]),
    line("explain pod --recursive", &["containers"]),
    line("api-resources", &["deployments", "deploy", "configmaps"]),
    line("api-resources --namespaced=false -o name", &["nodes", "namespaces"]),
    line("api-versions", &["apps/v1", "batch/v1"]),
    line("version", &["Server Version"]),
    line("cluster-info", &["control plane"]),
    line("auth can-i create pods", &["yes"]),
    line("auth can-i list pods --as=system:serviceaccount:default:robot", &["yes"]),
    line("auth can-i --list", &["Resources"]),
    line("auth whoami", &["kubernetes-admin"]),
];

/// `kubectl debug` and `logs` on running pods.
pub(super) const DEBUG: &[Line] = &[
    line("run watched --image=kontiki-sample:v1", &["pod/watched created"]),
    line("wait --for=condition=Ready pod/watched --timeout=60s", &["condition met"]),
    line("debug watched --image=kontiki-sample:v1 --container=looker", &[]),
    line("get pod watched -o jsonpath={.spec.ephemeralContainers[0].name}", &["looker"]),
    line("debug watched --image=kontiki-sample:v1 --container=looker --copy-to=copy", &[]),
    line("get pod copy -o jsonpath={.spec.containers[*].name}", &["watched looker"]),
    line(
        "debug node/node-1 --image=kontiki-sample:v1",
        &["Creating debugging pod node-debugger-node-1"],
    ),
    line("logs watched", &[]),
    line("delete pod watched copy --grace-period=1", &["deleted"]),
];

/// Commands that modify objects.
pub(super) const CHANGE: &[Line] = &[
    line(r#"patch deployment web -p {"spec":{"replicas":3}}"#, &["deployment.apps/web patched"]),
    line(r#"patch deployment web --type=merge -p {"spec":{"replicas":2}}"#, &["patched"]),
    line(
        r#"patch deployment web --type=json -p [{"op":"replace","path":"/spec/replicas","value":1}]"#,
        &["patched"],
    ),
    line("label deployment web tier=front", &["labeled"]),
    line("label deployment web tier=back --overwrite", &["labeled"]),
    line("label deployment web tier-", &["labeled"]),
    line("annotate deployment web note=x", &["annotate"]),
    line("annotate deployment web note-", &["annotate"]),
    piped("replace --force -f -", CONFIG, &["\"served\" deleted", "configmap/served replaced"]),
    line("scale deployment web --replicas=2", &["scaled"]),
    line("set image deployment/web kontiki-sample=kontiki-sample:v2", &["image updated"]),
    line("set env deployment/web A=b", &["env updated"]),
    line("set resources deployment web --requests=cpu=10m", &["resource requirements updated"]),
    line("set serviceaccount deployment web robot", &["serviceaccount updated"]),
    line("set selector service inner app=web", &["selector updated"]),
    line("set subject rolebinding readers --user=jane", &["subjects updated"]),
    line("annotate configmap served note=before-edit", &["annotate"]),
    line("edit configmap served", &["configmap/served edited"]),
    line("get configmap served -o yaml", &["note: after-edit"]),
    line("rollout status deployment/web --watch=false", &["deployment"]),
    line("rollout history deployment/web", &["REVISION"]),
    line("rollout pause deployment/web", &["paused"]),
    line("rollout resume deployment/web", &["resumed"]),
    line("rollout restart deployment/web", &["restarted"]),
    line("rollout undo deployment/web", &["rolled back"]),
    line("taint nodes node-1 key=value:PreferNoSchedule", &["tainted"]),
    line("taint nodes node-1 key=value:PreferNoSchedule-", &["untainted"]),
    line("wait --for=jsonpath={.data.a}=b configmap/served --timeout=10s", &["condition met"]),
    line("cordon node-1", &["cordoned"]),
    line("uncordon node-1", &["uncordoned"]),
    // With only one node, the budget would block the eviction of the last pod forever.
    line("delete poddisruptionbudget guard --ignore-not-found", &[]),
    line(
        "drain node-1 --ignore-daemonsets --force --delete-emptydir-data --grace-period=1",
        &["drained"],
    ),
    line("uncordon node-1", &["uncordoned"]),
    line("wait --for=condition=Ready node/node-1 --timeout=60s", &["condition met"]),
];

/// Deletion with each cascading policy.
pub(super) const DELETE: &[Line] = &[
    line("run later --image=kontiki-sample:v1", &["pod/later created"]),
    line("delete deployment applied --cascade=orphan", &["deleted"]),
    line("get replicasets -l app=applied -o name", &["replicaset"]),
    line("delete replicasets -l app=applied --cascade=foreground --timeout=60s", &["deleted"]),
    line("delete deployment web --cascade=background", &["deleted"]),
    line("delete configmap cm served", &["deleted"]),
    line("delete pod later --force --grace-period=0", &["deleted"]),
    line("delete namespace team --timeout=60s", &["deleted"]),
];

const CRONTAB_CRD: &str = include_str!("../../../crates/bin/kontiki/samples/crontabs.yaml");

const CRONTAB: &str = include_str!("../../../crates/bin/kontiki/samples/crontab.yaml");

/// CustomResourceDefinitions and custom resources.
pub(super) const CUSTOM: &[Line] = &[
    piped("apply -f -", CRONTAB_CRD, &["crontabs.stable.example.com created"]),
    line(
        "wait --for condition=established --timeout=60s crd/crontabs.stable.example.com",
        &["condition met"],
    ),
    line("get crd", &["crontabs.stable.example.com", "CREATED AT"]),
    line("api-resources --api-group=stable.example.com", &["crontabs", "ct", "CronTab"]),
    piped("apply -f -", CRONTAB, &["crontab.stable.example.com/nightly created"]),
    line("get ct", &["TIMES", "COPIES", "nightly", "0 0 * * *"]),
    line("explain crontabs.spec.cron", &["The times at which it runs."]),
    line("patch ct nightly --type=merge -p {\"spec\":{\"color\":\"red\"}}", &["patched"]),
    line("get ct --field-selector spec.color=red -o name", &["crontab.stable.example.com/nightly"]),
    line("scale --replicas=3 crontab/nightly", &["scaled"]),
    line("get ct nightly -o jsonpath={.spec.replicas}", &["3"]),
    line("describe ct nightly", &["0 0 * * *"]),
    piped("apply --server-side --field-manager=night -f -", CRONTAB_OWNED, &["serverside-applied"]),
    line("label ct nightly shift=late", &["labeled"]),
];

const CRONTAB_OWNED: &str = r#"
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: owned}
spec: {cron: "1 * * * *"}
"#;

const CRONTAB_CONFLICT: &str = r#"
apiVersion: stable.example.com/v1
kind: CronTab
metadata: {name: owned}
spec: {cron: "2 * * * *"}
"#;

/// Commands that must fail, with the expected error text.
pub(super) const CUSTOM_REJECTED: &[Line] = &[
    piped(
        "apply --server-side --field-manager=day -f -",
        CRONTAB_CONFLICT,
        &["conflict with \"night\"", ".spec.cron"],
    ),
    line("patch ct nightly --type=merge -p {\"spec\":{\"replicas\":9}}", &["too many copies"]),
    line("patch ct nightly --type=merge -p {\"spec\":{\"cron\":1}}", &["must be of type string"]),
];

pub(super) const CUSTOM_CLEANUP: &[Line] = &[
    line("delete ct --all --timeout=60s", &["\"nightly\" deleted", "\"owned\" deleted"]),
    piped("apply -f -", CRONTAB, &["created"]),
    line("delete crd crontabs.stable.example.com --timeout=60s", &["deleted"]),
];

/// The oldest minor version of kubectl 1.x that has a command or flag, or that uses an API version
/// which is still served. Debian 12 ships 1.20.
pub(super) const MIN_VERSIONS: &[(&str, u64)] = &[
    ("create cronjob", 21),
    ("create job by-hand", 21),
    ("create poddisruptionbudget", 21),
    ("get configmap served --show-managed-fields", 21),
    ("get deployment web -o jsonpath-as-json", 21),
    ("get deployment web --subresource", 24),
    ("drain", 21),
    ("wait --for=jsonpath", 23),
    ("create token", 24),
    ("debug", 25),
    ("get pod watched", 25),
    ("get pod copy", 25),
    ("delete pod watched copy", 25),
    ("events", 26),
    ("apply --prune", 26),
    ("auth whoami", 28),
];
