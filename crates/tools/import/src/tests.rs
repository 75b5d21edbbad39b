//! The rules of an import, from the source's objects to the plan and its findings.

mod risks;

use std::collections::BTreeMap;
use std::rc::Rc;

use serde_json::{Value, json};

use crate::apply::{final_patch, new_copy, pending_status, single_step_query, with_generation};
use crate::data::{self, Reader};
use crate::findings::Findings;
use crate::object::{Object, Resource};
use crate::plan::{Item, Plan, Stage};
use crate::record::{
    self, Action, COPY_DIGEST, Conflict, SOURCE_DIGEST, SOURCE_UID, STATUS_PENDING,
};
use crate::select::Selection;
use crate::source::Inventory;
use crate::target::Target;
use crate::{Options, checks};

pub fn resource(api_version: &str, kind: &str) -> Rc<Resource> {
    let api_version = api_version.to_owned();
    let kind = kind.to_owned();
    Rc::new(Resource { api_version, plural: kind.to_lowercase(), kind, is_namespaced: false })
}

/// An object with a title such as `v1 Pod shop/web`, which is also its UID.
pub fn object(title: &str, mut json: Value) -> Object {
    let [api_version, kind, name] =
        <[&str; 3]>::try_from(Vec::from_iter(title.split(' '))).unwrap();
    let mut resource = Resource::clone(&resource(api_version, kind));
    json["metadata"]["uid"] = title.into();
    json["metadata"]["name"] = name.into();
    if let Some((namespace, name)) = name.split_once('/') {
        resource.is_namespaced = true;
        json["metadata"]["namespace"] = namespace.into();
        json["metadata"]["name"] = name.into();
    }
    Object::new(&Rc::new(resource), json)
}

fn plain(title: &str) -> Object {
    object(title, json!({}))
}

fn owned_by(owner: &str) -> Value {
    let words = Vec::from_iter(owner.split([' ', '/']));
    let kind_index = words.iter().position(|it| it.starts_with(char::is_uppercase)).unwrap();
    json!({"ownerReferences": [{"apiVersion": words[..kind_index].join("/"), "kind": words[kind_index],
        "name": words.last(), "uid": owner, "controller": true}]})
}

fn workload(pod: Value) -> Value {
    json!({"spec": {"template": {"spec": pod}}})
}

fn definition(group: &str, kind: &str) -> Object {
    let title = format!(
        "apiextensions.k8s.io/v1 CustomResourceDefinition {}s.{group}",
        kind.to_lowercase()
    );
    object(&title, json!({"spec": {"group": group, "names": {"kind": kind}}}))
}

/// Plans the import of the namespace `shop` with these objects into a target that serves their
/// built-in kinds.
fn with_plan(
    mut objects: Vec<Object>,
    existing: Vec<Object>,
    options: &Options,
    check: impl FnOnce(&[Object], &Plan<'_>),
) {
    objects.push(plain("v1 Namespace shop"));
    let served =
        objects.iter().filter(|it| !it.is_custom()).map(|it| it.resource.clone()).collect();
    let existing = existing.into_iter().map(|it| (it.key.clone(), it)).collect();
    let target = Target { served, objects: existing, ..Target::default() };
    let inventory = Inventory { objects, ..Inventory::default() };
    let selection = Selection::new(&inventory.objects, options).unwrap();
    let mut plan = Plan::new(&selection, &target, options);
    checks::run(&inventory, &selection, &target, &mut plan);
    check(&inventory.objects, &plan);
}

fn item<'a>(plan: &'a Plan<'a>, title: &str) -> &'a Item<'a> {
    plan.items.iter().find(|it| it.source.key.to_string() == title).unwrap()
}

fn problems(plan: &Plan<'_>, title: &str) -> String {
    let findings = plan.findings.0.iter().filter(|(_, subjects)| subjects.contains(title));
    Vec::from_iter(findings.map(|(it, _)| it.problem.as_str())).join("\n")
}

#[test]
fn applications_come_with_what_they_need_and_without_the_old_cluster() {
    const ROLE: &str = "rbac.authorization.k8s.io/v1 ClusterRole";
    let binding = |name: &str, namespace: &str| {
        let json = json!({"roleRef": {"kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "ServiceAccount", "namespace": namespace, "name": name}]});
        object(&format!("{ROLE}Binding {name}"), json)
    };
    let of_k3s = |manifest: &str| {
        json!({"metadata": {"annotations": {"objectset.rio.cattle.io/owner-name": manifest,
            "objectset.rio.cattle.io/owner-namespace": "kube-system"}}})
    };
    let token = json!({"type": "kubernetes.io/service-account-token",
        "metadata": {"annotations": {"kubernetes.io/service-account.name": "ci"}}});
    let wanted = vec![
        object("apps/v1 Deployment shop/web", workload(json!({"priorityClassName": "high"}))),
        plain("scheduling.k8s.io/v1 PriorityClass high"),
        binding("operator", "shop"),
        object(&format!("{ROLE} operator"), json!({"rules": [{"apiGroups": ["db.io"]}]})),
        definition("db.io", "Backup"),
        plain("db.io/v1 Backup nightly"),
        object("v1 ConfigMap shop/deployed-by-k3s", of_k3s("shop")),
        object("v1 Secret shop/ci-token", token.clone()),
        plain("v1 Endpoints shop/external"),
        object("v1 Service shop/web", json!({"spec": {"selector": {"app": "web"}}})),
    ];
    let minikube_ingress =
        json!({"spec": {"template": {"metadata": {"labels": {"gcp-auth-skip-secret": "true"}}}}});
    let unwanted = vec![
        plain("v1 Namespace kube-system"),
        plain("apps/v1 Deployment kube-system/coredns"),
        plain("apps/v1 Deployment kube-system/registry"),
        plain("v1 Namespace ingress-nginx"),
        object("apps/v1 Deployment ingress-nginx/ingress-nginx-controller", minikube_ingress),
        binding("ingress-nginx", "ingress-nginx"),
        binding("minikube-rbac", "kube-system"),
        plain(&format!("{ROLE} unused")),
        object("node.k8s.io/v1 RuntimeClass crun", of_k3s("runtimes")),
        definition("helm.cattle.io", "HelmChart"),
        plain("helm.cattle.io/v1 HelmChart shop/web"),
        object(
            "apps/v1 ReplicaSet shop/web-1",
            json!({"metadata": owned_by("apps/v1 Deployment shop/web")}),
        ),
        object(
            "v1 Pod shop/web-1-a",
            json!({"metadata": owned_by("apps/v1 ReplicaSet shop/web-1")}),
        ),
        object("v1 Pod shop/done", json!({"status": {"phase": "Succeeded"}})),
        object("v1 Pod shop/helper", json!({"metadata": {"labels": {data::HELPER_LABEL: "true"}}})),
        object("v1 Secret shop/ci-token-x7k2p", token),
        object(
            "v1 Secret shop/leaving",
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}),
        ),
        plain("v1 ConfigMap shop/kube-root-ca.crt"),
        plain("v1 ServiceAccount shop/default"),
        plain("v1 Endpoints shop/web"),
    ];
    let mut expected = Vec::from_iter(wanted.iter().map(|it| it.key.to_string()));
    expected.push("Namespace shop".to_owned());
    expected.sort();
    with_plan([wanted, unwanted].concat(), Vec::new(), &Options::default(), |_, plan| {
        let mut planned = Vec::from_iter(plan.items.iter().map(|it| it.source.key.to_string()));
        planned.sort();
        assert_eq!(planned, expected);
        assert!(problems(plan, "HelmChart shop/web").contains("not served here"));
        assert!(problems(plan, "Deployment kube-system/registry").contains("add-on"));
        assert!(problems(plan, "ClusterRole unused").contains("No imported object refers"));
        assert_eq!(problems(plan, "Deployment kube-system/coredns"), "");
    });
}

#[test]
fn cluster_objects_come_along_by_each_kind_of_reference() {
    const ROLE: &str = "rbac.authorization.k8s.io/v1 ClusterRole";
    const POLICY: &str = "admissionregistration.k8s.io/v1 ValidatingAdmissionPolicy";
    let service = json!({"service": {"namespace": "shop", "name": "hook"}});
    let claim = |class: &str| json!({"spec": {"storageClassName": class}});
    let release = json!({"annotations": {"meta.helm.sh/release-namespace": "shop", "meta.helm.sh/release-name": "a"}});
    let selector = json!({"matchLabels": {"part": "of-all"}});
    let mut set = workload(json!({"runtimeClassName": "crun",
        "volumes": [{"ephemeral": {"volumeClaimTemplate": claim("scratch")}}]}));
    set["spec"]["volumeClaimTemplates"] = json!([claim("fast")]);
    let objects = vec![
        object("apps/v1 StatefulSet shop/db", set),
        plain("node.k8s.io/v1 RuntimeClass crun"),
        plain("storage.k8s.io/v1 StorageClass fast"),
        plain("storage.k8s.io/v1 StorageClass scratch"),
        object("apiregistration.k8s.io/v1 APIService v1.a.io", json!({"spec": service})),
        object(
            "apiextensions.k8s.io/v1 CustomResourceDefinition bs.b.io",
            json!({"spec": {"conversion": {"webhook": {"clientConfig": service}}}}),
        ),
        object(
            "admissionregistration.k8s.io/v1 MutatingWebhookConfiguration hook",
            json!({"webhooks": [{"clientConfig": service, "reinvocationPolicy": "Never"}]}),
        ),
        object(
            &format!("{POLICY}Binding a"),
            json!({"metadata": release, "spec": {"policyName": "b"}}),
        ),
        plain(&format!("{POLICY} b")),
        object(
            &format!("{ROLE}Binding all"),
            json!({"roleRef": {"kind": "ClusterRole", "name": "all"},
                "subjects": [{"kind": "Group", "name": "system:serviceaccounts:shop"}]}),
        ),
        object(
            &format!("{ROLE} all"),
            json!({"rules": null, "aggregationRule": {"clusterRoleSelectors": [selector]}}),
        ),
        object(&format!("{ROLE} part"), json!({"metadata": {"labels": selector["matchLabels"]}})),
        plain("storage.k8s.io/v1 StorageClass unused"),
        plain("v1 Namespace shop"),
    ];
    let selection = Selection::new(&objects, &Options::default()).unwrap();
    let skipped = Vec::from_iter(selection.skipped.iter().map(|(it, _)| it.key.to_string()));
    assert_eq!(skipped, ["StorageClass unused"]);
}

#[test]
fn copies_lose_what_the_old_cluster_allocated_and_run_nothing_twice() {
    let ports = json!([{"port": 80, "nodePort": 30080}, {"port": 81, "nodePort": 30081}]);
    let job = json!({"spec": {"selector": {}, "template": {"metadata": {"labels": {"controller-uid": "1", "app": "a"}}}},
        "status": {"ready": 0, "conditions": [{"type": "Complete", "status": "True"}]}});
    let objects = vec![
        object(
            "v1 Service shop/web",
            json!({"spec": {"type": "NodePort", "clusterIP": "10.43.0.9", "ports": ports,
                "healthCheckNodePort": 8000}}),
        ),
        object("v1 Service shop/db", json!({"spec": {"clusterIP": "None"}})),
        object(
            "v1 PersistentVolumeClaim shop/db",
            json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
                "spec": {"storageClassName": "gp3", "volumeName": "pvc-1"}}),
        ),
        object("storage.k8s.io/v1 StorageClass gp3", json!({"provisioner": "ebs.csi.aws.com"})),
        object("v1 PersistentVolumeClaim shop/nfs", json!({"spec": {"volumeName": "nfs"}})),
        object(
            "v1 PersistentVolume nfs",
            json!({"spec": {"nfs": {}, "persistentVolumeReclaimPolicy": "Delete",
                "claimRef": {"namespace": "shop", "name": "nfs", "uid": "1"}}}),
        ),
        object("batch/v1 Job shop/done", job),
        plain("batch/v1 CronJob shop/report"),
    ];
    let taken = object("v1 Service other/web", json!({"spec": {"ports": [{"nodePort": 30081}]}}));
    with_plan(objects, vec![taken], &Options::default(), |_, plan| {
        let spec = |title: &str| item(plan, title).desired["spec"].clone();
        let ports = json!([{"port": 80, "nodePort": 30080}, {"port": 81}]);
        assert_eq!(spec("Service shop/web"), json!({"type": "NodePort", "ports": ports}));
        assert!(
            problems(plan, "Service shop/web").contains("30081 belongs to the Service other/web")
        );
        assert_eq!(spec("Service shop/db"), json!({"clusterIP": "None"}));

        let claim = &item(plan, "PersistentVolumeClaim shop/db").desired;
        assert_eq!(claim["metadata"], json!({"namespace": "shop", "name": "db"}));
        assert_eq!(claim["spec"], json!({"storageClassName": "gp3"}));
        assert_eq!(item(plan, "StorageClass gp3").desired["provisioner"], "local-path.kontiki.io");
        assert!(problems(plan, "StorageClass gp3").contains("without replication"));
        assert_eq!(
            spec("PersistentVolumeClaim shop/nfs"),
            json!({"volumeName": "nfs", "storageClassName": ""})
        );
        assert_eq!(spec("PersistentVolume nfs")["persistentVolumeReclaimPolicy"], "Retain");
        assert_eq!(
            spec("PersistentVolume nfs")["claimRef"],
            json!({"namespace": "shop", "name": "nfs"})
        );

        let template = json!({"metadata": {"labels": {"app": "a"}}});
        assert_eq!(
            spec("Job shop/done"),
            json!({"managedBy": "kontiki.io/import", "template": template})
        );
        let conditions =
            ["SuccessCriteriaMet", "Complete"].map(|it| json!({"type": it, "status": "True"}));
        assert_eq!(item(plan, "Job shop/done").status, Some(json!({"conditions": conditions})));
        assert_eq!(spec("CronJob shop/report"), json!({"suspend": true}));
    });
}

#[test]
fn operators_start_after_their_resources_and_owners_are_only_named_once_they_exist() {
    const DATABASE: &str = "db.io/v1 Database shop/db";
    let mut metadata = owned_by(DATABASE);
    metadata["managedFields"] =
        json!([{"manager": "operator"}, {"manager": "other", "subresource": "status"}]);
    let webhook = json!({"webhooks": [{"clientConfig": {"service": {"namespace": "shop"}}}]});
    let objects = vec![
        object("admissionregistration.k8s.io/v1 ValidatingWebhookConfiguration db", webhook),
        plain("apps/v1 Deployment shop/operator"),
        plain(DATABASE),
        object("apps/v1 StatefulSet shop/db", json!({"metadata": metadata})),
        plain("v1 PersistentVolumeClaim shop/data-db-0"),
        plain("v1 Secret shop/password"),
        definition("db.io", "Database"),
    ];
    let titles = Vec::from_iter(objects.iter().rev().map(|it| it.key.to_string()));
    with_plan(objects, Vec::new(), &Options::default(), |_, plan| {
        assert_eq!(Vec::from_iter(titles.iter().map(|it| item(plan, it).stage)), Stage::ALL);
        let owned = item(plan, "StatefulSet shop/db");
        assert!(owned.desired["metadata"]["ownerReferences"].is_null());
        assert_eq!(single_step_query(owned), None);
        assert_eq!(final_patch(owned, "digest", &BTreeMap::new()), None);
        let patch =
            final_patch(owned, "digest", &BTreeMap::from([(DATABASE, "new".to_owned())])).unwrap();
        assert_eq!(patch["metadata"]["ownerReferences"][0]["uid"], "new");
        assert_eq!(patch["metadata"]["managedFields"], json!([{"manager": "operator"}]));
    });
    let status = |current: u64, stale: u64| json!({"observedGeneration": current, "conditions": [{"observedGeneration": stale}]});
    assert_eq!(with_generation(&status(7, 6), &json!(7), &json!(1)), status(1, 0));
}

#[test]
fn later_runs_continue_and_update_but_keep_what_is_not_theirs() {
    let original = json!({"data": {"a": "1", "b": "1"}});
    let changed = json!({"data": {"a": "2"}});
    let decide = |desired: &Value, copy: &Object| Action::decide(desired, "uid", copy, false);
    let mut copy = object("v1 ConfigMap shop/settings", original.clone());
    assert_eq!(decide(&original, &copy), Action::Unchanged);
    assert_eq!(decide(&changed, &copy), Action::Keep(Conflict::NotImported));

    copy.json["metadata"]["annotations"] =
        json!({SOURCE_UID: "uid", SOURCE_DIGEST: record::digest(&original)});
    assert_eq!(decide(&original, &copy), Action::Resume);
    let mut edited = copy.clone();
    edited.json["data"]["c"] = "added after an interruption".into();
    assert_eq!(decide(&changed, &edited), Action::Keep(Conflict::Edited));
    let digest = record::copy_digest(&copy);
    copy.json["metadata"]["annotations"][COPY_DIGEST] = digest.into();
    copy.json["status"] = json!({"written": "by a controller"});
    assert_eq!(decide(&original, &copy), Action::Unchanged);
    assert_eq!(decide(&changed, &copy), Action::Update);
    assert_eq!(record::merge_patch(&original, &changed), json!({"data": {"a": "2", "b": null}}));
    assert_eq!(
        Action::decide(&changed, "another", &copy, false),
        Action::Keep(Conflict::NotImported)
    );

    copy.json["data"]["a"] = "edited".into();
    assert_eq!(decide(&original, &copy), Action::Keep(Conflict::Edited));
    assert_eq!(decide(&changed, &copy), Action::Keep(Conflict::Edited));
    assert_eq!(Action::decide(&changed, "uid", &copy, true), Action::Update);
}

#[test]
fn later_runs_stop_nothing_that_runs_here() {
    let imported = |title: &str, spec: Value| {
        let mut copy = object(title, json!({"spec": spec}));
        let digest = record::copy_digest(&copy);
        copy.json["metadata"]["annotations"] =
            json!({SOURCE_UID: title, SOURCE_DIGEST: digest, COPY_DIGEST: digest});
        copy
    };
    let originals = vec![
        object("apps/v1 Deployment shop/web", json!({"spec": {"replicas": 0}})),
        object("batch/v1 CronJob shop/stopped", json!({"spec": {"suspend": true}})),
        object("batch/v1 CronJob shop/started", json!({"spec": {"suspend": false}})),
    ];
    let copies = vec![
        imported("apps/v1 Deployment shop/web", json!({"replicas": 2})),
        imported("batch/v1 CronJob shop/stopped", json!({"suspend": false})),
        imported("batch/v1 CronJob shop/started", json!({"suspend": false})),
    ];
    with_plan(originals, copies, &Options::default(), |_, plan| {
        assert_eq!(item(plan, "Deployment shop/web").action, Action::Keep(Conflict::Stopped));
        assert_eq!(item(plan, "CronJob shop/stopped").action, Action::Keep(Conflict::Stopped));
        assert_eq!(item(plan, "CronJob shop/started").action, Action::Unchanged);
    });
}

#[test]
fn shared_claims_need_a_node_that_can_share_its_directories() {
    for (labels, is_pending) in
        [(json!({}), true), (json!({"storage.kontiki.io/machine": "a"}), false)]
    {
        let claim =
            json!({"spec": {"storageClassName": "standard", "accessModes": ["ReadWriteMany"]}});
        let existing = vec![
            object("v1 Node n1", json!({"metadata": {"labels": labels}})),
            plain("v1 Node n2"),
            object(
                "storage.k8s.io/v1 StorageClass standard",
                json!({"provisioner": "local-path.kontiki.io"}),
            ),
        ];
        let objects = vec![object("v1 PersistentVolumeClaim shop/files", claim)];
        with_plan(objects, existing, &Options::default(), |_, plan| {
            let found = problems(plan, "PersistentVolumeClaim shop/files");
            assert_eq!(found.contains("stays pending"), is_pending, "{found}");
        });
    }
}

#[test]
fn findings_name_what_the_target_lacks() {
    let pod = json!({
        "nodeSelector": {"minikube.k8s.io/primary": "true"},
        "runtimeClassName": "nvidia",
        "containers": [{"image": "web:dev", "imagePullPolicy": "Never"}],
        "volumes": [{"iscsi": {}}, {"hostPath": {"path": "/mnt/src"}}],
    });
    let path = json!({"path": "/", "pathType": "Prefix",
        "backend": {"service": {"name": "web", "port": {"number": 80}}}});
    let ingress = json!({
        "metadata": {"annotations": {"traefik.ingress.kubernetes.io/router.middlewares": "shop-auth@kubernetescrd"}},
        "spec": {"ingressClassName": "traefik", "rules": [{"http": {"paths": [path]}}]},
    });
    let objects = vec![
        object("apps/v1 Deployment shop/web", workload(pod)),
        object("apps/v1 Deployment shop/fine", workload(json!({"nodeSelector": {"disk": "ssd"}}))),
        object("networking.k8s.io/v1 Ingress shop/web", ingress),
        object(
            "v1 Pod shop/images",
            json!({
            "spec": {"containers": [{"name": "a", "image": "built:1"}, {"name": "b", "image": "pulled:1"}]},
            "status": {"containerStatuses": [{"name": "a", "imageID": "docker://sha256:1"},
                {"name": "b", "imageID": "docker-pullable://pulled@sha256:2"}]}}),
        ),
    ];
    let node = object("v1 Node n1", json!({"metadata": {"labels": {"disk": "ssd"}}}));
    with_plan(objects, vec![node], &Options::default(), |_, plan| {
        let found = problems(plan, "Deployment shop/web");
        for cause in ["minikube.k8s.io/primary=true", "nvidia", "web:dev", "iscsi", "/mnt/src"] {
            assert!(found.contains(cause), "{cause} is not in {found}");
        }
        assert_eq!(problems(plan, "Deployment shop/fine"), "");
        let found = problems(plan, "Pod shop/images");
        assert!(found.contains("The image built:1 may exist") && !found.contains("pulled:1"));
        assert!(problems(plan, "Ingress shop/web").contains("answers all requests with 503"));
    });
}

#[test]
fn workload_that_cannot_be_decoded_is_imported_and_reported() {
    let pod = json!({"containers": "canary", "laterField": 1});
    let objects = vec![object("apps/v1 Deployment shop/web", workload(pod.clone()))];
    with_plan(objects, Vec::new(), &Options::default(), |_, plan| {
        assert_eq!(item(plan, "Deployment shop/web").desired["spec"]["template"]["spec"], pod);
        let found = problems(plan, "Deployment shop/web");
        assert!(found.contains("could not be checked") && !found.contains("canary"), "{found}");
    });
}

#[test]
fn files_are_read_where_they_are_mounted_and_a_claim_without_a_reader_stops_the_import() {
    let claim = |name: &str| {
        object(
            &format!("v1 PersistentVolumeClaim shop/{name}"),
            json!({"status": {"phase": "Bound"}}),
        )
    };
    let pod = json!({
        "spec": {
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "db"}}],
            "containers": [
                {"name": "crashed", "volumeMounts": [{"name": "data", "mountPath": "/all"}]},
                {"name": "db", "volumeMounts": [
                    {"name": "data", "mountPath": "/db/wal", "subPath": "pg/wal"},
                    {"name": "data", "mountPath": "/db/", "subPath": "pg"},
                    {"name": "settings", "mountPath": "/db/conf"}]}]},
        "status": {"phase": "Running", "containerStatuses": [{"name": "db", "state": {"running": {}}}]},
    });
    let objects = vec![claim("db"), claim("idle"), object("v1 Pod shop/db", pod)];
    let options = Options { copy_data: true, ..Options::default() };
    with_plan(objects, Vec::new(), &options, |source, plan| {
        let mut findings = Findings::default();
        let copies = data::plan(source, &plan.items, &options, &mut findings).unwrap();
        assert!(findings.0.keys().any(|it| it.problem.ends_with("mount are copied: pg.")));
        let directory = data::Directory {
            pod: "db".into(),
            container: "db".into(),
            path: "/db/".into(),
            sub_path: "pg".into(),
            excluded: vec!["conf".into(), "lost+found".into()],
        };
        assert_eq!(copies[0].reader, Reader::Mounts(vec![directory]));
        assert!(data::require_readers(&copies[..1]).is_ok());
        assert!(data::require_readers(&copies).unwrap_err().to_string().contains("shop/idle"));
    });
}

#[test]
fn a_named_namespace_that_is_being_deleted_is_an_error() {
    let deleted = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let objects = [object("v1 Namespace shop", deleted)];
    assert!(Selection::new(&objects, &Options::default()).unwrap().namespaces.is_empty());
    let options = Options { namespaces: vec!["shop".to_owned()], ..Options::default() };
    let error = Selection::new(&objects, &options).err().unwrap();
    assert!(error.to_string().contains("is being deleted"), "{error}");
}

#[test]
fn the_helper_image_is_only_accepted_when_files_are_copied() {
    let is_accepted = |line: &str| {
        let command = <Options as clap::Args>::augment_args(clap::Command::new("import"));
        command.try_get_matches_from(line.split(' ')).is_ok()
    };
    assert!(is_accepted("import"));
    assert!(is_accepted("import --copy-data --helper-image tools:1"));
    assert!(!is_accepted("import --helper-image tools:1"));
}

#[test]
fn failed_requests_that_leave_objects_out_make_the_plan_incomplete() {
    const WEB: &str = "Deployment shop/web";
    let outcome = |unavailable: &str, unreadable: Vec<(String, String)>, subject: &str| {
        let objects = vec![plain("v1 Namespace shop"), plain("apps/v1 Deployment shop/web")];
        let target = Target {
            served: vec![objects[0].resource.clone()],
            unavailable: vec![(unavailable.to_owned(), anyhow::anyhow!("no endpoints (503)"))],
            ..Target::default()
        };
        let inventory = Inventory { objects, unreadable, ..Inventory::default() };
        let options = Options::default();
        let selection = Selection::new(&inventory.objects, &options).unwrap();
        let mut plan = Plan::new(&selection, &target, &options);
        checks::run(&inventory, &selection, &target, &mut plan);
        (plan.is_incomplete, problems(&plan, subject))
    };
    let (is_incomplete, text) = outcome("apps/v1", Vec::new(), WEB);
    assert!(is_incomplete && text.contains("apps/v1 failed here: no endpoints (503)"), "{text}");
    assert!(!text.contains("not served"), "{text}");

    let (is_incomplete, text) = outcome("other.io/v1", Vec::new(), WEB);
    assert!(!is_incomplete && text.contains("not served"), "{text}");

    let unreadable = vec![("batch/v1".to_owned(), "timeout (504)".to_owned())];
    let (is_incomplete, text) = outcome("other.io/v1", unreadable, "batch/v1");
    assert!(is_incomplete && text.contains("timeout (504)"), "{text}");
}

#[test]
fn status_is_written_after_an_interrupted_create_but_not_after_an_interrupted_update() {
    let status = json!({"leader": "a"});
    let database = object("db.io/v1 Database shop/db", json!({"status": status}));
    let objects = vec![database, definition("db.io", "Database")];
    with_plan(objects, Vec::new(), &Options::default(), |_, plan| {
        let item = item(plan, "Database shop/db");
        let decide = |copy: &Object| Action::decide(&item.desired, item.source.uid(), copy, false);
        let mut copy = Object::new(&item.source.resource, new_copy(item));
        assert_eq!((decide(&copy), pending_status(item, &copy)), (Action::Resume, Some(&status)));

        let patch = final_patch(item, "digest", &BTreeMap::new()).unwrap();
        assert_eq!(patch["metadata"]["annotations"].get(STATUS_PENDING), Some(&Value::Null));
        // An update removes the copy's digest again, but does not restore the mark.
        copy.json["metadata"]["annotations"].as_object_mut().unwrap().remove(STATUS_PENDING);
        assert_eq!((decide(&copy), pending_status(item, &copy)), (Action::Resume, None));
    });
}
