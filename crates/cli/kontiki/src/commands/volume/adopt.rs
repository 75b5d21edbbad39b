//! `kontiki volume adopt`: creates a PersistentVolume for an orphaned directory, and reserves it for a claim.

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim};
use kontiki_apimachinery::names::{dns1123_label, dns1123_subdomain};
use kontiki_apimachinery::volumes::{
    DIRECTORY_STATE, DirectoryState, LOCAL_PATH_CLASS, claim_volume_name, local_volume,
};
use kontiki_client::api::ApiClient;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Orphan, post};

/// The size that a new claim requests. It does not limit the directory.
const NOMINAL_SIZE: &str = "1Gi";
const VOLUMES: &str = "/api/v1/persistentvolumes";

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    orphan: Orphan,
    /// The claim, which is created unless it exists [default: the claim that used the directory last]
    #[arg(long, value_name = "NAMESPACE/NAME")]
    claim: Option<String>,
}

pub async fn run(args: Args) -> Result<()> {
    let client = args.orphan.kubeconfig.api_client().await?;
    let directory = args.orphan.find(&client).await?;
    let (handle, node) = (&directory.name, &directory.node);
    let wanted = args.claim.or(directory.claim).with_context(|| {
        format!("the last claim of {handle} is not known; name one with --claim NAMESPACE/NAME")
    })?;
    let (namespace, name) = wanted
        .split_once('/')
        .filter(|(ns, name)| dns1123_label(ns).is_empty() && dns1123_subdomain(name).is_empty())
        .with_context(|| format!("{wanted:?} is not a claim's NAMESPACE/NAME"))?;
    let claims = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
    let existing: Option<PersistentVolumeClaim> = get(&client, &format!("{claims}/{name}")).await?;
    let named = existing.as_ref().map_or("", claim_volume_name).to_owned();
    let volume_name = if named.is_empty() { handle } else { &named };
    if !named.is_empty()
        && get::<Value>(&client, &format!("{VOLUMES}/{named}"))
            .await?
            .is_some()
    {
        bail!("the claim {wanted} already has the volume {named}; name another one with --claim");
    }
    let claim = match existing {
        Some(claim) => claim,
        // The claim comes first and names its volume, so that it gets no other one if this command is interrupted.
        None => {
            let created = post(&client, &claims, &new_claim(name, volume_name)).await;
            let created = created.with_context(|| format!("cannot create the claim {wanted}"))?;
            serde_json::from_value(created)?
        }
    };
    let owner: Option<Node> = get(&client, &format!("/api/v1/nodes/{node}")).await?;
    let owner = owner.with_context(|| format!("the cluster has no node {node}"))?;
    let mut volume = serde_json::to_value(local_volume(&claim, &owner, handle)?)?;
    volume["metadata"]["name"] = json!(volume_name);
    volume["metadata"]["annotations"][DIRECTORY_STATE] = json!(DirectoryState::CREATED);
    volume["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
    let created = post(&client, VOLUMES, &volume).await;
    created.with_context(|| format!("cannot create the PersistentVolume {volume_name}"))?;
    println!(
        "The claim {wanted} has the files of {handle} on node {node}. The reclaim policy of its volume is Retain."
    );
    Ok(())
}

fn new_claim(name: &str, volume: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": name},
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": LOCAL_PATH_CLASS,
            "resources": {"requests": {"storage": NOMINAL_SIZE}},
            "volumeName": volume,
        },
    })
}

async fn get<T: DeserializeOwned>(client: &ApiClient, path: &str) -> Result<Option<T>> {
    let response = client.get(path).await?;
    if response.code == 404 {
        return Ok(None);
    }
    Ok(Some(serde_json::from_value(response.json()?)?))
}
