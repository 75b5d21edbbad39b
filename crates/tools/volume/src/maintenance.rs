//! `kontiki backup`: verifies, deletes and resets the backups at the destination, which holds the
//! cluster's snapshots and the backups of volumes.

use anyhow::{Result, ensure};
use clap::Subcommand;
use futures::future::LocalBoxFuture;
use kontiki_client::api::ApiClient;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::safeguards::ConfirmArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output::{self, single_line};
use kontiki_volume_backup::api::{
    ImageVerification, PATH, SnapshotVerification, Verification, VerifyRequest,
};
use serde::Serialize;
use serde_json::{Value, json};

use super::backups::{abbreviate, order, post, read_reply};
use super::claim::ClaimName;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Read all snapshots, images and volume backups, and fail if any cannot be restored
    Verify(VerifyArgs),
    /// Delete one backup of a claim, such as a damaged one
    Delete {
        /// The claim, which may have been deleted
        #[arg(value_name = "NAMESPACE/NAME")]
        claim: ClaimName,
        /// The backup, as `kontiki backup verify` or `kontiki volume backups` shows it
        id: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Resume backups at a destination that has lost its backups. This deletes nothing
    Reset,
}

#[derive(Debug, clap::Args)]
struct VerifyArgs {
    /// Verify only the backups of this claim
    #[arg(value_name = "NAMESPACE/NAME")]
    claim: Option<ClaimName>,
    /// The node that reads the backups of volumes [default: each claim's node]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

pub fn run(args: Args) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let client = args.kubeconfig.api_client().await?;
        match args.action {
            Action::Verify(args) => verify(&client, args).await,
            Action::Delete { claim, id, confirm } => {
                let data = format!("the backup {id} of the claim {claim}");
                confirm.confirm_deletion(&args.kubeconfig, &[data])?;
                let id: String = order(&client, &claim, "delete", &id).await?;
                println!("Deleted the backup {} of {claim}.", abbreviate(&id));
                Ok(())
            }
            Action::Reset => reset(&client).await,
        }
    })
}

async fn reset(client: &ApiClient) -> Result<()> {
    let locations: Vec<String> = post(client, "reset", &()).await?;
    if locations.is_empty() {
        println!("The destination has not lost its backups, so nothing was reset.");
    }
    for location in locations {
        println!("Backups start anew in {}.", single_line(&location));
    }
    Ok(())
}

async fn verify(client: &ApiClient, args: VerifyArgs) -> Result<()> {
    let VerifyArgs { claim, node, format } = args;
    let mut document = json!({"snapshots": null, "claims": {}});
    let mut is_intact = true;
    let claims: Vec<String> = match claim {
        Some(claim) => vec![claim.to_string()],
        None => {
            let result: Result<SnapshotVerification> = post(client, "verify-snapshots", &()).await;
            is_intact &= result.as_ref().is_ok_and(|it| {
                it.damaged.is_empty() && it.images.iter().all(|images| images.damaged.is_empty())
            });
            document["snapshots"] = report("snapshots", result, &format, print_snapshots);
            read_reply(client.get(&format!("{PATH}/repositories")).await?)?
        }
    };
    let request = VerifyRequest { node };
    for claim in claims {
        let verifying = async { order(client, &claim.parse()?, "verify", &request).await };
        let result: Result<Verification> = verifying.await;
        is_intact &= result.as_ref().is_ok_and(|it| it.damaged.is_empty());
        document["claims"][&claim] = report(&claim, result, &format, |it| print_claim(&claim, it));
    }
    if format.is_document() {
        format.print(&document)?;
    }
    ensure!(is_intact, "some backups are damaged or could not be verified");
    Ok(())
}

/// Prints a result as text, unless the output format is JSON or YAML. Returns the result as a JSON
/// value, which the caller prints for those two formats.
fn report<T: Serialize>(
    subject: &str,
    result: Result<T>,
    format: &FormatArgs,
    print: impl Fn(&T),
) -> Value {
    match &result {
        _ if format.is_document() => {}
        Ok(value) => print(value),
        Err(error) => println!("{}", single_line(&format!("{subject}: not verified: {error:#}"))),
    }
    result.map_or_else(|error| json!({"error": format!("{error:#}")}), |value| json!(value))
}

fn print_snapshots(result: &SnapshotVerification) {
    println!("snapshots: {} intact, {} damaged", result.intact.len(), result.damaged.len());
    for problem in &result.damaged {
        println!("  {}", single_line(problem));
    }
    if !result.unchecked.is_empty() {
        println!(
            "  not checked: {} that have no recorded checksum or are on another replica's disk. \
             Verify such a snapshot with `kontiki snapshot status FILE`.",
            result.unchecked.len()
        );
    }
    result.images.iter().for_each(print_images);
}

fn print_images(result: &ImageVerification) {
    println!("images: {} intact, {} damaged", result.intact.len(), result.damaged.len());
    for image in &result.damaged {
        println!(
            "  {} is damaged. It is uploaded again if a node has the image.",
            single_line(image)
        );
    }
    if !result.unchecked.is_empty() {
        println!(
            "  not checked: {} that are not backed up yet or are on another replica's disk",
            result.unchecked.len()
        );
    }
}

fn print_claim(claim: &str, result: &Verification) {
    let Verification { intact, damaged, findings, read_bytes } = result;
    let size = output::size(*read_bytes);
    println!("{claim}: {} intact, {} damaged, {size} read", intact.total, damaged.total);
    for finding in &findings.items {
        println!("  {}", single_line(finding));
    }
    if !damaged.is_empty() {
        let ids: Vec<_> = damaged.items.iter().map(|id| abbreviate(id)).collect();
        println!("  damaged backups: {}", single_line(&ids.join(" ")));
        println!(
            "  Run `kontiki volume backup {claim}`. It uploads the lost data again if the volume \
             still has that data."
        );
    } else if !findings.is_empty() {
        println!("  no backup has lost data");
    }
}
