//! The plan that `kontiki retire` shows before it asks for confirmation: what it will remove, what
//! happens to each PersistentVolumeClaim with a volume on the dead machine, and how much data is
//! lost.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::time::{human_since, rfc3339};
use kontiki_base::clock::SystemClock;
use kontiki_client::typed::{name_of, namespace_of};
use kontiki_io::output::single_line;
use kontiki_local::words::counted;
use kontiki_volume::backups::{short_id, taken_at};
use kontiki_volume::stranded::StrandedClaim;
use kontiki_volume::{Backup, ClaimName, Location};
use serde_json::{Value, json};

use super::machine::Machine;

pub(super) struct Plan<'a> {
    pub(super) name: &'a str,
    pub(super) machine: Machine,
    /// When the node's certificates were last revoked. This may be set because the command has been
    /// run before.
    pub(super) revoked_ms: Option<u64>,
    pub(super) pods: Vec<Pod>,
    pub(super) claims: Vec<StrandedClaim>,
    /// The claims whose files the user gives up.
    pub(super) empty: &'a [ClaimName],
}

/// What happens to a claim whose volume is on the dead machine.
pub(super) enum Action<'a> {
    /// Use the standby, a read-only copy of the volume at this location on another node. The number
    /// is the time at which that copy was made, in Unix milliseconds.
    Promote(&'a Location, u64),
    /// Restore this backup on the named node.
    Restore(&'a str, &'a Backup),
    /// Create an empty volume on the named node.
    Empty(&'a str),
    /// The claim stays as it is, for this reason.
    Keep(String),
}

impl Plan<'_> {
    /// Whether the cluster has any trace of the machine.
    pub(super) fn is_known(&self) -> bool {
        self.machine.node.is_some()
            || self.revoked_ms.is_some()
            || !(self.machine.replicas.is_empty() && self.pods.is_empty() && self.claims.is_empty())
    }

    pub(super) fn action<'c>(&self, claim: &'c StrandedClaim) -> Action<'c> {
        if !self.empty.contains(&claim.name) {
            if let Some(copy) = &claim.current_copy {
                let command = copy.adopt_command(&claim.name.to_string());
                return Action::Keep(format!(
                    "the claim's newest files are on {}. To use them, run `{command}`.",
                    copy.node
                ));
            }
            if let Some(node) = &claim.unreachable_standby {
                return Action::Keep(format!(
                    "the claim's standby copy is on {node}, which does not answer. Bring that node \
                     back, or retire it too."
                ));
            }
            if let Some((copy, unix_ms)) = &claim.standby {
                return Action::Promote(copy, *unix_ms);
            }
        }
        match (&claim.target, &claim.backup) {
            (Some(target), _) if self.empty.contains(&claim.name) => Action::Empty(target),
            (Some(target), Ok(backup)) => Action::Restore(target, backup),
            (Some(_), Err(error)) => Action::Keep(format!("{error:#}")),
            (None, _) => Action::Keep(
                "no ready node suits the pods of the claim. Choose a node with --node.".into(),
            ),
        }
    }

    /// Returns when the machine went down, for estimating how much data is lost. If the Node is
    /// already deleted, that time is unknown, so this returns the current time as an upper bound.
    fn down_since_ms(&self) -> u64 {
        self.machine.down_since_ms().unwrap_or_else(|| SystemClock::shared().unix_ms())
    }

    fn lost_ms(&self, copied_unix_ms: u64) -> u64 {
        self.down_since_ms().saturating_sub(copied_unix_ms)
    }

    /// The pods that no controller replaces, as `namespace/name`.
    fn bare_pods(&self) -> Vec<String> {
        let bare = self.pods.iter().filter(|pod| {
            !pod.metadata.owner_references.iter().flatten().any(|it| it.controller == Some(true))
        });
        bare.map(|pod| format!("{}/{}", namespace_of(pod), name_of(pod))).collect()
    }

    pub(super) fn print(&self, context: &str) {
        let name = self.name;
        let down_since = self.machine.down_since_ms().map(rfc3339);
        let down_since = down_since.map(|time| format!(", down since {time},"));
        println!(
            "Retiring {name}{} from the cluster {context:?} will:",
            down_since.unwrap_or_default()
        );
        println!("  revoke the certificates of the node {name}");
        for replica in &self.machine.replicas {
            println!("  remove the replica {} (ID {})", replica.name, replica.id);
        }
        if self.machine.node.is_some() {
            println!("  delete the Node {name}");
        }
        if !self.pods.is_empty() {
            println!("  delete {}", counted(self.pods.len(), "pod"));
        }
        for pod in self.bare_pods() {
            println!("    {pod} has no controller that would replace it");
        }
        for claim in &self.claims {
            self.print_claim(claim);
        }
        let uses_copy = |it| matches!(self.action(it), Action::Promote(..) | Action::Restore(..));
        if self.machine.down_since_ms().is_some() && self.claims.iter().any(uses_copy) {
            println!(
                "If the pods of {name} kept running after it was marked as down, their later changes are lost too."
            );
        }
    }

    fn print_claim(&self, claim: &StrandedClaim) {
        let name = &claim.name;
        match self.action(claim) {
            Action::Promote(copy, unix_ms) => {
                println!(
                    "  promote the standby of {name} on {}, last updated at {}",
                    copy.node,
                    rfc3339(unix_ms)
                );
                println!(
                    "    this loses up to {} s of changes",
                    self.lost_ms(unix_ms).div_ceil(1000)
                );
            }
            Action::Restore(target, backup) => {
                let id = short_id(backup);
                let time = taken_at(backup);
                println!("  restore {name} on {target} from the backup {id} taken at {time}");
                println!(
                    "    this loses up to {} of changes",
                    human_since(0, self.lost_ms(backup.unix_ms))
                );
                if !backup.is_consistent {
                    println!(
                        "    files changed while the backup was taken, and may not fit together"
                    );
                }
                if claim.is_of_earlier_claim(backup) {
                    println!("    the backup was taken from an earlier claim with this name");
                }
                if claim.n_unreadable > 0 {
                    let unreadable = counted(claim.n_unreadable, "backup");
                    println!("    {unreadable} cannot be read, and may be newer than this backup");
                }
            }
            Action::Empty(target) => {
                println!("  give {name} an empty volume on {target}");
                println!("    this loses all of its files");
            }
            Action::Keep(reason) => {
                println!("  leave {name} without a usable volume, so that its pods wait");
                println!("    {}", single_line(&reason));
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let claim = |claim: &StrandedClaim| {
            let mut json = match self.action(claim) {
                Action::Promote(copy, unix_ms) => json!({
                    "action": "promote", "node": copy.node, "directory": copy.name,
                    "lostSeconds": self.lost_ms(unix_ms).div_ceil(1000),
                }),
                Action::Restore(target, backup) => json!({
                    "action": "restore", "node": target, "backup": backup,
                    "lostSeconds": self.lost_ms(backup.unix_ms).div_ceil(1000),
                    "unreadableBackups": claim.n_unreadable,
                }),
                Action::Empty(target) => json!({"action": "empty", "node": target}),
                Action::Keep(reason) => json!({"action": "keep", "error": reason}),
            };
            json["claim"] = claim.name.to_string().into();
            json
        };
        let replicas = self.machine.replicas.iter().map(|it| json!({"id": it.id, "name": it.name}));
        json!({
            "name": self.name,
            "downSince": self.machine.down_since_ms().map(rfc3339),
            "hasNode": self.machine.node.is_some(),
            "replicas": replicas.collect::<Value>(),
            "pods": self.pods.len(),
            "podsWithoutController": self.bare_pods(),
            "claims": self.claims.iter().map(claim).collect::<Value>(),
        })
    }
}
