//! `kontiki retire`: takes a dead machine out of the cluster, and gives the PersistentVolumeClaims
//! whose volumes were on that machine new volumes on other nodes. A claim gets its files from a
//! standby copy, which is then promoted to be the volume, or from a backup.
//!
//! ```text
//! revoke ─▶ remove the replica ─▶ delete the Node ─▶ delete its pods ─▶ promote or restore each claim
//! ```
//!
//! The order matters. The node's certificates are revoked first, so that the machine cannot return
//! halfway through. The machine's control-plane replica is removed before the Node, because the
//! command needs the Node's addresses to find that replica. Pods and volumes can come last, because
//! they contain the name of their node. If the command is run again, it still finds them after the
//! Node is gone.

mod machine;
mod plan;

use std::io::stdin;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::json::lenient::items;
use kontiki_apimachinery::names::dns1123_subdomain;
use kontiki_client::api::ApiClient;
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::safeguards::confirm;
use kontiki_client::typed::{Decode as _, name_of, namespace_of};
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_proto::cluster::RemoveMemberRequest;
use kontiki_volume::{ClaimName, stranded};
use serde_json::{Value, json};

use self::machine::Machine;
use self::plan::{Action, Plan};
use super::certificates::revoke::{node_revoked_ms, revoke_node};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the machine's node. If the machine has no node, the name of its replica
    name: String,
    /// The node that gets the restored volumes [default: for each claim, a node that suits the
    /// claim's pods]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Give this claim an empty volume, and so give up its files; repeatable
    #[arg(long, value_name = "NAMESPACE/NAME")]
    empty: Vec<ClaimName>,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn run(args: Args) -> Result<()> {
    let name = args.name.as_str();
    let is_document = args.format.is_document();
    ensure!(dns1123_subdomain(name).is_empty(), "{name:?} is not the name of a node or a replica");
    ensure!(
        args.yes || args.dry_run || !is_document,
        "with JSON or YAML output, pass --yes or --dry-run"
    );
    let config = args.kubeconfig.load_with_failover().await?;
    let client = ApiClient::new(&config)?;
    let plan = Plan {
        machine: Machine::find_dead(&config, &client, name).await?,
        revoked_ms: node_revoked_ms(&args.kubeconfig, name).await?,
        pods: pods_on(&client, name).await?,
        claims: stranded::find(&client, name, args.node.as_deref(), &args.empty).await?,
        name,
        empty: &args.empty,
    };
    ensure!(plan.is_known(), "the cluster has no node or replica called {name}");
    for claim in args.empty.iter().filter(|it| !plan.claims.iter().any(|claim| claim.name == **it))
    {
        output::warn(&format!("--empty does not apply to {claim}, which has no volume on {name}"));
    }
    if !is_document {
        plan.print(&args.kubeconfig.context_name()?);
    }
    if args.dry_run {
        return if is_document { args.format.print(&plan.to_json()) } else { Ok(()) };
    }
    if !args.yes {
        println!("\nRetire {name}? [y/N]");
        confirm(stdin().lock())?;
    }
    let say = |line: String| {
        if !is_document {
            println!("{line}");
        }
    };

    // The machine may have come back since the plan was made.
    let machine = Machine::find_dead(&config, &client, name).await?;
    let removing = async {
        revoke_node(&args.kubeconfig, name).await?;
        for replica in &machine.replicas {
            let request = RemoveMemberRequest { id: replica.id };
            grpc::call(grpc::cluster(&config).await?.remove_member(request)).await?;
        }
        delete(&client, &format!("/api/v1/nodes/{name}"), json!({})).await?;
        delete_pods(&client, name).await
    };
    removing.await.with_context(|| {
        format!("{name} is not retired yet. Run the command again to continue. Cause")
    })?;
    say(format!("\nRemoved {name} from the cluster."));

    let mut document = plan.to_json();
    let mut left = Vec::new();
    for (idx, claim) in plan.claims.iter().enumerate() {
        let outcome = match plan.action(claim) {
            Action::Promote(copy, _) => {
                say(format!("Promoting the standby of {} on {}.", claim.name, copy.node));
                claim.promote(&client, name, copy).await
            }
            Action::Restore(target, backup) => {
                say(format!("Restoring {} on {target}.", claim.name));
                claim.resettle(&client, name, target, Some(backup)).await
            }
            Action::Empty(target) => {
                say(format!("Giving {} an empty volume on {target}.", claim.name));
                claim.resettle(&client, name, target, None).await
            }
            Action::Keep(reason) => Err(anyhow::anyhow!(reason)),
        };
        document["claims"][idx]["done"] = outcome.is_ok().into();
        if let Err(error) = outcome {
            output::warn(&format!("{} has no new volume: {error:#}", claim.name));
            document["claims"][idx]["error"] = format!("{error:#}").into();
            left.push(claim.name.to_string());
        }
    }
    if is_document {
        args.format.print(&document)?;
    }
    ensure!(
        left.is_empty(),
        "the pods of these claims still wait for a volume: {}. Correct the cause and run the \
         command again, or give up a claim's files with --empty. See `kontiki help \
         operate/retire#claims`.",
        left.join(", ")
    );
    say(format!("{name} is retired."));
    Ok(())
}

async fn pods_on(client: &ApiClient, node: &str) -> Result<Vec<Pod>> {
    let list = client.get(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}")).await?;
    items(&list.json()?["items"]).iter().map(Pod::decode).collect()
}

/// Deletes pods without a grace period, because no agent will confirm that they have stopped.
async fn delete_pods(client: &ApiClient, node: &str) -> Result<()> {
    for pod in pods_on(client, node).await? {
        let path = format!("/api/v1/namespaces/{}/pods/{}", namespace_of(&pod), name_of(&pod));
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": pod.metadata.uid}});
        delete(client, &path, options).await?;
    }
    Ok(())
}

async fn delete(client: &ApiClient, path: &str, options: Value) -> Result<()> {
    let response = client.send_with("DELETE", path, &[], options.to_string().into()).await?;
    // 404 means that the object is gone. 409 means that another object has taken its name.
    if matches!(response.code, 404 | 409) { Ok(()) } else { response.check() }
}
