//! The commands `kontiki volume backup`, `backups` and `password`, and the client for the replica's
//! API for volume backups.

use anyhow::{Result, bail};
use kontiki_apimachinery::time;
use kontiki_client::api::ApiClient;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_volume_backup::api::{BackupRequest, ClaimStatus, Listing, PATH, Reply};
use kontiki_volume_backup::{Backup, Password};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::claim::ClaimName;

/// The length of an abbreviated backup id, as in restic.
const SHORT_ID_CHARS: usize = 8;

#[derive(Debug, clap::Args)]
pub struct ClaimArgs {
    /// The claim
    #[arg(value_name = "NAMESPACE/NAME")]
    pub claim: ClaimName,
    #[command(flatten)]
    pub kubeconfig: KubeconfigArgs,
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// The claim, which may have been deleted [default: show the last backup of each claim]
    #[arg(value_name = "NAMESPACE/NAME")]
    claim: Option<ClaimName>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
}

pub async fn back_up(args: ClaimArgs) -> Result<()> {
    let client = args.kubeconfig.api_client().await?;
    let backup: Backup = order(&client, &args.claim, "backup", &BackupRequest::default()).await?;
    let size = output::size(backup.size_bytes);
    let added = output::size(backup.added_bytes);
    let claim = &args.claim;
    let id = short_id(&backup);
    println!("Backed up {claim} as {id}: {size} of files, {added} added to the repository.");
    warn_if_inconsistent(&backup);
    Ok(())
}

pub async fn password(args: ClaimArgs) -> Result<()> {
    let client = args.kubeconfig.api_client().await?;
    let password: Password = order(&client, &args.claim, "password", &()).await?;
    println!("{}", password.expose());
    Ok(())
}

pub async fn list(args: ListArgs) -> Result<()> {
    let client = args.kubeconfig.api_client().await?;
    let Some(claim) = &args.claim else {
        return print_statuses(&statuses(&client).await?, args.format);
    };
    let listing = listing(&client, claim).await?;
    if args.format.is_document() {
        return args.format.print(&json!(listing));
    }
    println!("repository {}", listing.repository);
    warn_of_unreadable(&listing);
    let row = |backup: &Backup| {
        vec![
            short_id(backup).to_owned(),
            taken_at(backup),
            backup.node.clone(),
            output::size(backup.size_bytes),
            output::size(backup.added_bytes),
            if backup.is_consistent { "no" } else { "yes" }.to_owned(),
            match listing.clusters.iter().position(|it| *it == backup.cluster) {
                Some(0) => "this",
                Some(_) => "ancestor",
                None if listing.clusters.is_empty() || backup.cluster.is_empty() => "-",
                None => "other",
            }
            .to_owned(),
        ]
    };
    let rows: Vec<_> = listing.backups.iter().map(row).collect();
    output::table(&["ID", "TIME", "NODE", "SIZE", "ADDED", "CHANGING", "CLUSTER"], &rows);
    Ok(())
}

fn print_statuses(statuses: &[ClaimStatus], format: FormatArgs) -> Result<()> {
    if format.is_document() {
        return format.print(&json!({"claims": statuses}));
    }
    if statuses.is_empty() {
        println!("No claim has scheduled backups.");
        return Ok(());
    }
    let row = |status: &ClaimStatus| {
        let healthy = if status.age_seconds.is_none() { "pending" } else { "ok" };
        let state = problem(status).unwrap_or_else(|| healthy.to_owned());
        vec![status.claim.clone(), status.node.clone(), last_backup(status), state]
    };
    let rows: Vec<_> = statuses.iter().map(row).collect();
    output::table(&["CLAIM", "NODE", "LAST BACKUP", "STATUS"], &rows);
    Ok(())
}

/// What is wrong with a claim's backups, in one line.
pub fn problem(status: &ClaimStatus) -> Option<String> {
    match &status.error {
        Some(error) => Some(format!("failed: {}", output::single_line(error))),
        None if status.damaged_backups > 0 => Some(format!("{} damaged", status.damaged_backups)),
        None => status.is_overdue.then(|| "overdue".to_owned()),
    }
}

pub fn last_backup(status: &ClaimStatus) -> String {
    let ago = |age_s: u64| format!("{} ago", time::human_since(0, age_s.saturating_mul(1000)));
    status.age_seconds.map_or_else(|| "none".to_owned(), ago)
}

pub fn short_id(backup: &Backup) -> &str {
    abbreviate(&backup.id)
}

pub fn abbreviate(id: &str) -> &str {
    id.get(..SHORT_ID_CHARS).unwrap_or(id)
}

pub fn warn_of_unreadable(listing: &Listing) {
    for id in &listing.unreadable {
        let id = abbreviate(id);
        output::warn(&format!(
            "the backup {id} is lost or unreadable, and may have been the newest"
        ));
    }
}

pub fn taken_at(backup: &Backup) -> String {
    time::rfc3339(backup.unix_ms / 1000 * 1000)
}

pub fn warn_if_inconsistent(backup: &Backup) {
    if !backup.is_consistent {
        output::warn(
            "files changed while this backup was taken, so they may not be consistent with each \
             other. A database needs a backup hook. See `kontiki help guides/back-up-database`.",
        );
    }
}

pub async fn statuses(client: &ApiClient) -> Result<Vec<ClaimStatus>> {
    read_reply(client.get(PATH).await?)
}

pub async fn listing(client: &ApiClient, claim: &ClaimName) -> Result<Listing> {
    read_reply(client.get(&format!("{PATH}/{claim}")).await?)
}

/// Requests an action on a claim's backups, and waits for its result.
pub async fn order<T: DeserializeOwned>(
    client: &ApiClient,
    claim: &ClaimName,
    action: &str,
    request: &impl Serialize,
) -> Result<T> {
    post(client, &format!("{claim}/{action}"), request).await
}

/// Sends a request to a path below [`PATH`], and waits for its result.
pub(crate) async fn post<T: DeserializeOwned>(
    client: &ApiClient,
    path: &str,
    request: &impl Serialize,
) -> Result<T> {
    let path = format!("{PATH}/{path}");
    let body = serde_json::to_vec(request)?;
    read_reply(client.send_with("POST", &path, &[], body.into()).await?)
}

pub(crate) fn read_reply<T: DeserializeOwned>(
    response: kontiki_client::https::Response,
) -> Result<T> {
    if response.code == 404 {
        bail!("the replica is too old to back up volumes. Upgrade it with `kontiki upgrade`.");
    }
    match serde_json::from_value(response.json()?)? {
        Reply::Result(result) => Ok(result),
        Reply::Error(message) => bail!(message),
    }
}
