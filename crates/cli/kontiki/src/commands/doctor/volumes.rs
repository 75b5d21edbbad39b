//! The check of local volumes: directories without a volume, and volumes without their directory.

use kontiki_apimachinery::volumes::DIRECTORY_STATE;
use kontiki_client::api::ApiClient;

use super::report::{Report, counted, in_time};
use crate::commands::volume::inventory::{Directory, Inventory, Status};

const CHECK: &str = "volumes";

pub async fn check(report: &mut Report, client: &ApiClient) {
    let inventory = match in_time(Inventory::read(client, None)).await {
        Ok(inventory) => inventory,
        Err(error) => return report.skip(CHECK, &error),
    };
    let n_before = report.findings.len();
    for directory in &inventory.directories {
        check_directory(report, directory);
    }
    let n_unreachable = inventory.unreachable.len();
    if let Some((node, error)) = inventory.unreachable.into_iter().next() {
        let nodes = counted(n_unreachable, "node");
        report.skip(
            CHECK,
            &error.context(format!("{nodes} not checked; {node}")),
        );
    }
    if report.findings.len() == n_before {
        let volumes = counted(inventory.directories.len(), "local volume");
        report.ok(CHECK, format!("{volumes}, no orphaned directory"));
    }
}

fn check_directory(report: &mut Report, directory: &Directory) {
    let Directory { node, name, .. } = directory;
    let claim = directory.claim.as_deref().unwrap_or("unknown");
    match (directory.status, &directory.volume) {
        (Status::Orphaned, _) => report.warn(
            CHECK,
            format!("no volume refers to the directory {name} on {node} (last claim: {claim})"),
            format!(
                "`kontiki volume adopt {name} --node {node}` gives it to a claim; `kontiki volume delete {name} --node {node}` deletes its files"
            ),
        ),
        (Status::Missing, Some(volume)) => report.error(
            CHECK,
            format!("the directory of the volume {volume} is missing on {node} (claim: {claim})"),
            format!(
                "mount its disk or restore it from a backup; to start empty, run `kubectl annotate pv {volume} {DIRECTORY_STATE}-`"
            ),
        ),
        _ => {}
    }
}
