//! Reports what users have added to the system namespaces of the old cluster, such as DNS settings
//! and the keys of sealed-secrets. These namespaces are not imported, so the additions would be
//! lost silently.

use std::collections::BTreeSet;
use std::net::IpAddr;

use kontiki_client::json::{items, text};

use crate::components::{self, SYSTEM_NAMESPACES};
use crate::findings::{Findings, Topic};
use crate::object::{Object, SECRET, members};
use crate::select::{Selection, Skip};
use crate::source::Inventory;

/// The label of the Secrets that hold the keys of sealed-secrets.
const SEALING_KEY: &str = "sealedsecrets.bitnami.com/sealed-secrets-key";
/// The first word of each line in the default Corefiles of kubeadm, kind, minikube and k3s.
/// [`is_stock_line`] checks `forward`, `import` and host entries separately.
const STOCK_COREFILE_WORDS: [&str; 20] = [
    ".:53",
    "}",
    "cache",
    "disable",
    "errors",
    "fallthrough",
    "health",
    "hosts",
    "kubernetes",
    "lameduck",
    "loadbalance",
    "log",
    "loop",
    "max_concurrent",
    "pods",
    "prometheus",
    "ready",
    "reload",
    "ttl",
    "{",
];
/// A field manager whose name starts with one of these prefixes is a component of the cluster, and
/// not a user.
const CLUSTER_MANAGERS: [&str; 8] =
    ["deploy@", "helm-controller", "k3s", "kontiki-", "kube-", "kubeadm", "kubelet", "system:"];

pub fn check(inventory: &Inventory, selection: &Selection<'_>, findings: &mut Findings) {
    for config in inventory.system_config_maps.iter().filter(|it| is_custom_dns(it)) {
        report_dns(config, findings);
    }
    if inventory.is_dns_unreadable {
        findings.add(
            Topic::Dns,
            "Namespace kube-system",
            "You do not have permission to read the old cluster's DNS settings. They are not \
             imported.",
            "Ask the administrator of the old cluster whether its DNS has custom hosts or \
             servers. Put those into the settings dns-hosts and dns-stub-domains.",
        );
    }
    let skipped = selection.skipped.iter().filter(|(_, reason)| *reason == Skip::Component);
    for &(object, _) in skipped {
        if is_dns_config(object) {
            if is_custom_dns(object) {
                report_dns(object, findings);
            }
        } else if is_sealing_key(object) {
            report_sealing_keys(object, &object.key.namespace, findings);
        } else if is_of_user(object) {
            findings.add(
                Topic::AddOn,
                &object.key,
                "The object was added to a system namespace of the old cluster, and is not \
                 imported.",
                "If you need it, apply its manifest here, or copy it with `kubectl get -o yaml`.",
            );
        }
    }
    // If the import is limited with --namespace, the Secrets with the keys have not been read, and
    // cannot be reported. Report the SealedSecrets that need the keys instead.
    if !selection.objects.iter().any(|it| is_sealing_key(it)) {
        let key = inventory.objects.iter().find(|it| is_sealing_key(it));
        let namespace = key.map_or("kube-system", |it| &it.key.namespace);
        for sealed in selection.objects.iter().filter(|it| it.key.kind == "SealedSecret") {
            report_sealing_keys(sealed, namespace, findings);
        }
    }
}

fn report_dns(config: &Object, findings: &mut Findings) {
    findings.add(
        Topic::Dns,
        &config.key,
        "The old cluster's DNS has custom hosts, servers or rules, which are not imported.",
        "With `kontiki config set`, put host entries into the setting dns-hosts, and the name \
         servers for specific domains into dns-stub-domains. For other rules, run CoreDNS. See \
         `kontiki help operate/replace-component`.",
    );
}

fn report_sealing_keys(object: &Object, namespace: &str, findings: &mut Findings) {
    findings.add(
        Topic::AddOn,
        &object.key,
        "The keys of sealed-secrets are not imported. Without them, no SealedSecret can be \
         decrypted here, including those in your repositories.",
        &format!(
            "Before you delete the old cluster, run `kubectl --context OLD get secret -n \
            {namespace} -l {SEALING_KEY} -o yaml | kubectl create -f -`, and restart the \
            controller here."
        ),
    );
}

fn is_sealing_key(object: &Object) -> bool {
    object.kind() == SECRET && object.label(SEALING_KEY).is_some()
}

fn is_dns_config(object: &Object) -> bool {
    object.kind() == ("", "ConfigMap")
        && object.key.namespace == "kube-system"
        && ["coredns", "coredns-custom", "kube-dns"].contains(&object.key.name.as_str())
}

fn is_custom_dns(config: &Object) -> bool {
    let is_custom = |(name, value): (&String, &serde_json::Value)| match name.as_str() {
        "Corefile" => !text(value).lines().all(is_stock_line),
        // k3s lists its nodes here.
        "NodeHosts" => false,
        _ => !text(value).trim().is_empty(),
    };
    is_dns_config(config) && members(&config.json["data"]).any(is_custom)
}

fn is_stock_line(line: &str) -> bool {
    let content = line.split('#').next().unwrap_or_default();
    let words: Vec<&str> = content.split_whitespace().collect();
    match words[..] {
        [] | ["forward", ".", "/etc/resolv.conf"] | ["forward", ".", "/etc/resolv.conf", "{"] => {
            true
        }
        ["import", files] => files.starts_with("/etc/coredns/custom/"),
        [address, "host.minikube.internal"] => address.parse::<IpAddr>().is_ok(),
        [first, ..] => STOCK_COREFILE_WORDS.contains(&first),
    }
}

/// Whether a user, or a user's tool, wrote this object in a system namespace. Workloads and Helm
/// releases do not count, because other checks report them.
fn is_of_user(object: &Object) -> bool {
    let key = &object.key;
    let managers: BTreeSet<&str> = items(&object.json["metadata"]["managedFields"])
        .iter()
        .map(|it| text(&it["manager"]))
        .collect();
    let is_of_cluster = |manager: &&str| CLUSTER_MANAGERS.iter().any(|it| manager.starts_with(it));
    let is_transient = matches!(key.kind.as_str(), "Lease" | "Endpoints" | "EndpointSlice");
    SYSTEM_NAMESPACES.contains(&key.namespace.as_str())
        && key.group != "apps"
        && object.helm_release().is_none()
        && object.owners().is_empty()
        && !is_transient
        && !components::is_marked(object)
        && !components::is_built_in(key.name.trim_start_matches("system:"))
        && !managers.iter().all(is_of_cluster)
}
