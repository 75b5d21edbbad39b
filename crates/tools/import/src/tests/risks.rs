//! Tests of the risks that an import prevents or reports: lost reclaim policies, work that runs
//! again, and additions to `kube-system`.

use super::*;
use crate::retention;

const CLASS: &str = "storage.k8s.io/v1 StorageClass local-path";
const CLAIM: &str = "v1 PersistentVolumeClaim shop/data";

fn volume(name: &str, policy: &str) -> Object {
    let json = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "a"}},
        "spec": {"persistentVolumeReclaimPolicy": policy}});
    object(&format!("v1 PersistentVolume {name}"), json)
}

fn claim(volume: Option<&str>) -> Object {
    let spec = json!({"storageClassName": "local-path", "volumeName": volume});
    object(CLAIM, json!({"metadata": {"annotations": {SOURCE_UID: CLAIM}}, "spec": spec}))
}

/// Plans which volumes get the reclaim policy `Retain`. Returns, for each affected claim, whether
/// this import can set the policy. Also returns the objects that the import warns about.
fn retentions(source: Vec<Object>, existing: Vec<Object>) -> (Vec<bool>, Vec<String>) {
    let objects = existing.iter().map(|it| (it.key.clone(), it.clone())).collect();
    let target = Target { objects, ..Target::default() };
    let mut due = Vec::new();
    let mut findings = Findings::default();
    with_plan(source, existing, &Options::default(), |source, plan| {
        let found = retention::plan(source, &plan.items, &target, &mut findings);
        due.extend(found.iter().map(|it| it.is_due));
    });
    (due, findings.0.into_values().flatten().collect())
}

#[test]
fn retained_volume_gets_a_retained_successor() {
    let class = |policy: &str| object(CLASS, json!({"reclaimPolicy": policy}));
    let source = |policy: &str| vec![claim(Some("old")), volume("old", policy)];
    let named = || vec!["PersistentVolumeClaim shop/data".to_owned()];
    let nothing = (Vec::new(), Vec::new());
    assert_eq!(retentions(source("Retain"), vec![class("Delete")]), (vec![true], named()));
    assert_eq!(retentions(source("Retain"), vec![class("Retain")]), nothing);
    assert_eq!(retentions(source("Delete"), vec![class("Delete")]), nothing);

    // An unbound claim from an earlier import has to wait. A later import sets the policy once the
    // claim is bound.
    assert_eq!(retentions(source("Retain"), vec![claim(None)]), (vec![false], named()));
    let bound = |policy: &str| vec![claim(Some("new")), volume("new", policy)];
    assert_eq!(retentions(source("Retain"), bound("Delete")), (vec![true], named()));
    assert_eq!(retentions(source("Retain"), bound("Retain")), nothing);

    let (_, subjects) = retentions(vec![claim(None), class("Retain")], vec![class("Delete")]);
    assert_eq!(subjects, ["StorageClass local-path"]);
}

#[test]
fn pods_and_jobs_that_run_again_are_named() {
    let objects = vec![
        plain("v1 Pod shop/migrate"),
        object("batch/v1 Job shop/mail", json!({"status": {"startTime": "2026-01-01T00:00:00Z"}})),
        plain("batch/v1 CronJob shop/report"),
    ];
    let options = Options { start_jobs: true, ..Options::default() };
    with_plan(objects, Vec::new(), &options, |_, plan| {
        assert!(problems(plan, "Pod shop/migrate").contains("runs its command again"));
        assert!(problems(plan, "Job shop/mail").contains("from the beginning"));
        assert!(problems(plan, "CronJob shop/report").contains("both clusters"));
    });
}

#[test]
fn changed_corefile_is_named() {
    let stock = ".:53 {\n errors\n hosts /etc/coredns/NodeHosts {\n ttl 60\n }\n # note\n \
                 forward . /etc/resolv.conf\n import /etc/coredns/custom/*.override\n}\n";
    for (corefile, is_named) in [
        (stock.to_owned(), false),
        (stock.replace("ttl 60", "192.168.49.1 host.minikube.internal"), false),
        (stock.replace("ttl 60", "192.0.2.1 nas.example.com"), true),
        (stock.replace("/etc/resolv.conf", "192.0.2.53"), true),
        (format!("{stock}corp.example.com:53 {{\n}}"), true),
    ] {
        let data = json!({"data": {"Corefile": corefile, "NodeHosts": "192.0.2.9 node"}});
        let config = object("v1 ConfigMap kube-system/coredns", data);
        with_plan(vec![config], Vec::new(), &Options::default(), |_, plan| {
            let found = problems(plan, "ConfigMap kube-system/coredns");
            assert_eq!(found.contains("DNS has custom"), is_named, "{corefile}");
        });
    }
}

#[test]
fn users_objects_in_kube_system_are_named() {
    let written_by = |manager: &str| json!({"metadata": {"managedFields": [{"manager": manager}]}});
    let label = json!({"sealedsecrets.bitnami.com/sealed-secrets-key": "active"});
    let objects = vec![
        object("v1 ConfigMap kube-system/coredns-custom", json!({"data": {"a.server": "a {}"}})),
        object("v1 Secret kube-system/key", json!({"metadata": {"labels": label}})),
        plain("bitnami.com/v1alpha1 SealedSecret shop/db"),
        object("v1 Secret kube-system/cloud", written_by("kubectl-create")),
        object("v1 ConfigMap kube-system/kubeadm-config", written_by("kubeadm")),
    ];
    with_plan(objects, Vec::new(), &Options::default(), |_, plan| {
        for (title, expected) in [
            ("ConfigMap kube-system/coredns-custom", "DNS has custom"),
            ("Secret kube-system/key", "keys of sealed-secrets"),
            ("SealedSecret shop/db", "keys of sealed-secrets"),
            ("Secret kube-system/cloud", "was added to"),
        ] {
            assert!(problems(plan, title).contains(expected), "{title}");
        }
        assert_eq!(problems(plan, "ConfigMap kube-system/kubeadm-config"), "");
    });
}
