//! The part of `NodeRestriction` for PodCertificateRequests. Signers trust what a request says
//! about its pod, so a node may only state what is true of a pod on it.

use kontiki_apimachinery::json::{list, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{NODES, PODS, SERVICE_ACCOUNTS};
use kontiki_state::Snapshot;

use super::content::Operation;
use super::node::MIRROR;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("a node can only create PodCertificateRequests")]
    NotACreate,
    #[error("spec.nodeName {0:?} is not the requesting node")]
    OtherNode(String),
    #[error("{kind} {name:?} does not exist with the UID in spec.{field}")]
    NoSuchObject { kind: &'static str, name: String, field: &'static str },
    #[error("pod {0:?} is not running on the requesting node")]
    PodElsewhere(String),
    #[error("pod {0:?} is a mirror pod")]
    MirrorPod(String),
    #[error("spec.serviceAccountName {0:?} is not the service account of the pod")]
    OtherAccount(String),
    #[error("the pod has no podCertificate volume source for the signer {0:?}")]
    OtherSigner(String),
}

pub(super) fn check(
    snapshot: &Snapshot,
    node: &str,
    namespace: &str,
    operation: Operation<'_>,
) -> Result<(), Refusal> {
    let Operation::Create(request) = operation else {
        return Err(Refusal::NotACreate);
    };
    let stated = |field: &str| request["spec"][field].as_str().unwrap_or_default();
    if stated("nodeName") != node {
        return Err(Refusal::OtherNode(stated("nodeName").to_owned()));
    }
    let find = |resource, kind, namespace: &str, name: &str, field| {
        let found = snapshot.find(resource, namespace, name);
        let name = name.to_owned();
        found.filter(|it| *it.header.uid == *stated(field)).ok_or(Refusal::NoSuchObject {
            kind,
            name,
            field,
        })
    };
    let name = stated("podName");
    let account = stated("serviceAccountName");
    let signer = stated("signerName");
    find(NODES, "node", "", node, "nodeUID")?;
    let pod = find(PODS, "pod", namespace, name, "podUID")?.value();
    if text(&pod, "/spec/nodeName") != node {
        return Err(Refusal::PodElsewhere(name.to_owned()));
    }
    if Meta::new(&pod).annotation(MIRROR).is_some() {
        return Err(Refusal::MirrorPod(name.to_owned()));
    }
    if text(&pod, "/spec/serviceAccountName") != account {
        return Err(Refusal::OtherAccount(account.to_owned()));
    }
    find(SERVICE_ACCOUNTS, "service account", namespace, account, "serviceAccountUID")?;
    let mut sources =
        list(&pod, "/spec/volumes").iter().flat_map(|volume| list(volume, "/projected/sources"));
    if !sources.any(|source| source["podCertificate"]["signerName"] == signer) {
        return Err(Refusal::OtherSigner(signer.to_owned()));
    }
    Ok(())
}
