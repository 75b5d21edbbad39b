//! Shows which steps of the manual's list "Before you upgrade" apply to the objects in this
//! cluster.
//!
//! These steps do not block an upgrade. Most of them only ask the operator to review an object, and
//! the command cannot tell whether that has happened.

mod detectors;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use kontiki_io::output;
use kontiki_upgrade::is_older;
use serde_json::Value;

use self::detectors::{DEVELOPMENT, PREPARATIONS};
use crate::cluster::Cluster;
use crate::rollout::Step;

/// The maximum number of objects that are listed for one step.
const MAX_NAMED: usize = 20;

/// The API path of a collection, and a function that returns whether an object in it is affected.
type Detector = (&'static str, fn(&Value) -> Result<bool>);

struct Preparation {
    /// The title of the step, which is the bold text of its entry in the manual.
    title: &'static str,
    /// The step only applies to an upgrade from a version before this one.
    since: &'static str,
    detectors: &'static [Detector],
}

impl Preparation {
    fn is_due(&self, running: &str, new: &str) -> bool {
        is_older(running, self.since) && !is_older(new, DEVELOPMENT)
    }

    /// Returns whether the step applies to an object. An object that cannot be decoded counts as
    /// affected, so that the operator reviews it.
    fn affects(&self, path: &str, object: &Value) -> bool {
        self.detectors.iter().any(|(it, detect)| *it == path && detect(object).unwrap_or(true))
    }
}

/// The objects to list below a message. Those beyond [`MAX_NAMED`] are only counted.
#[derive(Default)]
pub struct Affected {
    names: Vec<String>,
    n_unnamed: usize,
}

impl Affected {
    pub fn add(&mut self, path: &str, object: &Value) {
        if self.names.len() == MAX_NAMED {
            self.n_unnamed += 1;
            return;
        }
        let resource = path.rsplit('/').next();
        let [namespace, name] = ["namespace", "name"].map(|it| object["metadata"][it].as_str());
        let parts = Vec::from_iter([resource, namespace, name].into_iter().flatten());
        self.names.push(output::single_line(&parts.join("/")));
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub fn print(&self, title: &str) {
        println!("  {title}\n    {}", self.names.join("\n    "));
        if self.n_unnamed > 0 {
            println!("    and {} more", self.n_unnamed);
        }
    }
}

/// Prints the steps that apply, and warns about each collection that could not be read. Returns the
/// total number of such steps and collections.
pub async fn print(cluster: &Cluster, steps: &[Step<'_>]) -> usize {
    let is_due = |it: &&Preparation| {
        steps.iter().any(|step| it.is_due(&step.before.version, &step.source.binary.build.version))
    };
    let due = Vec::from_iter(PREPARATIONS.iter().filter(is_due));
    if due.is_empty() {
        return 0;
    }
    let mut found = BTreeMap::<&str, Affected>::new();
    let mut n_unread = 0;
    for path in BTreeSet::from_iter(due.iter().flat_map(|it| it.detectors).map(|it| it.0)) {
        let visit = |object: &Value| {
            for preparation in due.iter().filter(|it| it.affects(path, object)) {
                found.entry(preparation.title).or_default().add(path, object);
            }
        };
        if let Err(error) = cluster.visit(path, visit).await {
            output::warn(&format!("cannot tell which steps apply to {path}: {error}"));
            n_unread += 1;
        }
    }
    if !found.is_empty() {
        println!("These steps of \"Before you upgrade\" concern your objects:");
    }
    for (title, affected) in &found {
        affected.print(title);
    }
    println!("The steps for machines, backups and scripts cannot be checked here.");
    println!("See `kontiki help reference/upgrades#before-you-upgrade`.\n");
    found.len() + n_unread
}
