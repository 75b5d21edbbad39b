//! Opens firewalld for the pod network.
//!
//! firewalld rejects what its zones do not allow, even if other nftables tables accept it. The
//! node's links therefore join the zone `trusted`, and the ports of the tunnels are opened in the
//! zones of the uplinks.
//!
//! Each entry is made in both the running and the permanent configuration, so that firewalld never
//! has to be reloaded, and a reload changes nothing. Entries cannot be marked as ours, so a file
//! records them. Entries that existed before are left alone.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use kontiki_io::atomic_file::{self, Durability, Mode};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::firewall::Openings;
use super::kernel;
use super::programs::{require, run};
use crate::Result;

const PROGRAM: &str = "firewall-cmd";
/// Edits the permanent configuration while firewalld is stopped.
const OFFLINE_PROGRAM: &str = "firewall-offline-cmd";
const TRUSTED: &str = "trusted";
const RECORD_FILE: &str = "firewalld.json";
const RECORD_VERSION: u32 = 1;
/// How often unchanged entries are looked for, in case somebody has removed them.
const RECHECK_PERIOD: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Interface,
    Source,
    Port,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Entry {
    zone: String,
    kind: Kind,
    value: String,
}

impl Entry {
    /// The arguments that `add` or `remove` the entry.
    fn arguments(&self, verb: &str) -> [String; 2] {
        let kind = match self.kind {
            Kind::Interface => "interface",
            Kind::Source => "source",
            Kind::Port => "port",
        };
        [format!("--zone={}", self.zone), format!("--{verb}-{kind}={}", self.value)]
    }

    async fn add(&self, is_permanent: bool) -> Result<()> {
        let [zone, add] = self.arguments("add");
        let arguments = ["--permanent", &zone, &add];
        require(PROGRAM, &arguments[usize::from(!is_permanent)..]).await.map(drop)
    }

    async fn remove(&self) -> Result<()> {
        let [zone, remove] = self.arguments("remove");
        require(PROGRAM, &["--permanent", &zone, &remove]).await?;
        // For the running configuration, an interface or source that is already gone is an error.
        run(PROGRAM, &[&zone, &remove]).await.map(drop)
    }
}

/// The entries that this node has added.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    version: u32,
    entries: BTreeSet<Entry>,
}

#[derive(Default)]
pub struct Firewalld {
    /// `None` for a node without a data directory, which remembers its entries only while it runs.
    file: Option<PathBuf>,
    added: BTreeSet<Entry>,
    /// The openings, the handle of firewalld's table and the time of the last successful `open`.
    opened: Option<(Openings, u64, Instant)>,
}

impl Firewalld {
    pub fn new(data_dir: &Path) -> Self {
        Self { file: Some(data_dir.join(RECORD_FILE)), ..Self::default() }
    }

    /// Adds the entries for `openings`, and removes earlier ones that are no longer needed.
    pub async fn open(&mut self, openings: &Openings, handle: u64) -> Result<()> {
        if self.opened.as_ref().is_some_and(|(opened, table, at)| {
            opened == openings && *table == handle && at.elapsed() < RECHECK_PERIOD
        }) {
            return Ok(());
        }
        self.opened = None;
        self.load()?;
        // Each call of `firewall-cmd` starts a Python interpreter and delays Services, so the
        // entries are listed once, and only missing ones are added.
        let (running, permanent) = futures::try_join!(
            require(PROGRAM, &["--list-all-zones"]),
            require(PROGRAM, &["--permanent", "--list-all-zones"]),
        )?;
        let running = parse_zones(&running);
        let permanent = parse_zones(&permanent);
        let desired = entries(openings, &uplink_zones(openings, &running).await?);
        // Entries are recorded before they are added, so that a purge finds them even after a
        // crash. An entry for an interface is ours even if it exists, because the interface is this
        // node's.
        let is_ours = |it: &&Entry| it.kind == Kind::Interface || !permanent.contains(it);
        let n_recorded = self.added.len();
        self.added.extend(desired.iter().filter(is_ours).cloned());
        if self.added.len() > n_recorded {
            self.save()?;
        }
        // One entry that is refused, such as a source that belongs to another zone, must not keep
        // out the others.
        let mut outcome = Ok(());
        for (present, is_permanent) in [(&running, false), (&permanent, true)] {
            let additions = desired.difference(present).map(|it| it.add(is_permanent));
            outcome = join_all(additions).await.into_iter().fold(outcome, Result::and);
        }
        for entry in &(&self.added - &desired) {
            entry.remove().await?;
            self.added.remove(entry);
            self.save()?;
        }
        outcome?;
        self.opened = Some((openings.clone(), handle, Instant::now()));
        Ok(())
    }

    pub async fn remove(&mut self, is_running: bool) -> Result<()> {
        self.opened = None;
        self.load()?;
        for entry in self.added.clone() {
            if is_running {
                entry.remove().await?;
            } else {
                let [zone, remove] = entry.arguments("remove");
                // The program is missing if firewalld has been uninstalled.
                let outcome = run(OFFLINE_PROGRAM, &[&zone, &remove]).await?;
                if let Some(failed) = outcome.filter(|it| !it.is_success) {
                    tracing::warn!(
                        reason = failed.complaint,
                        ?entry,
                        "failed to remove an entry of firewalld"
                    );
                }
            }
            self.added.remove(&entry);
            self.save()?;
        }
        Ok(())
    }

    fn load(&mut self) -> Result<()> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        let failed =
            |reason: &dyn std::fmt::Display| kernel(format!("read {}", file.display()), reason);
        let record: Record = match std::fs::read(file) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| failed(&error))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(failed(&error)),
        };
        if record.version != RECORD_VERSION {
            return Err(failed(&"a newer version of Kontiki has written the file"));
        }
        self.added = record.entries;
        Ok(())
    }

    fn save(&self) -> Result<()> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        let record = Record { version: RECORD_VERSION, entries: self.added.clone() };
        let write = || {
            if record.entries.is_empty() {
                return std::fs::remove_file(file);
            }
            let temporary = file.with_extension("tmp");
            atomic_file::replace(file, &temporary, Mode::DEFAULT, Durability::SyncFile, |new| {
                new.write_all(&serde_json::to_vec(&record)?)
            })
        };
        write().map_err(|error| kernel(format!("write {}", file.display()), &error))
    }
}

/// The entries in the output of `--list-all-zones`, in which each zone's name is followed by
/// indented lists.
fn parse_zones(listing: &str) -> BTreeSet<Entry> {
    let mut entries = BTreeSet::new();
    let mut zone = "";
    for line in listing.lines() {
        let mut words = line.split_whitespace();
        let kind = match words.next() {
            Some(name) if line.starts_with(name) => {
                zone = name;
                continue;
            }
            Some("interfaces:") => Kind::Interface,
            Some("sources:") => Kind::Source,
            Some("ports:") => Kind::Port,
            _ => continue,
        };
        entries.extend(words.map(|value| Entry {
            zone: zone.to_owned(),
            kind,
            value: value.to_owned(),
        }));
    }
    entries
}

/// The zones in which the tunnels' packets arrive.
async fn uplink_zones(openings: &Openings, running: &BTreeSet<Entry>) -> Result<BTreeSet<String>> {
    if openings.udp_ports.is_empty() {
        return Ok(BTreeSet::new());
    }
    let is_uplink =
        |it: &&Entry| it.kind == Kind::Interface && openings.uplinks.contains(&it.value);
    let mut zones: Vec<String> =
        running.iter().filter(is_uplink).map(|it| it.zone.clone()).collect();
    // A link that is in no zone belongs to the default one.
    if zones.len() < openings.uplinks.len().max(1) {
        let zone = require(PROGRAM, &["--get-default-zone"]).await?;
        zones.push(zone.trim().to_owned());
    }
    Ok(zones.into_iter().collect())
}

fn entries(openings: &Openings, uplink_zones: &BTreeSet<String>) -> BTreeSet<Entry> {
    let entry = |zone: &str, kind, value: String| Entry { zone: zone.to_owned(), kind, value };
    let has_bridge = openings.ipv4.is_none_or(|pods| pods.gateway.is_some());
    let links = openings.tunnels.iter().chain(has_bridge.then_some(&openings.bridge));
    let trust = |link: &String| entry(TRUSTED, Kind::Interface, link.clone());
    let mut entries: BTreeSet<Entry> = links.map(trust).collect();
    if openings.has_other_links {
        let ipv4 = openings.ipv4.map(|it| it.cluster_cidr.to_string());
        let ipv6 = openings.ipv6.map(|it| it.cluster_cidr.to_string());
        let sources = ipv4.into_iter().chain(ipv6);
        entries.extend(sources.map(|cidr| entry(TRUSTED, Kind::Source, cidr)));
    }
    for zone in uplink_zones {
        let open = |port| entry(zone, Kind::Port, format!("{port}/udp"));
        entries.extend(openings.udp_ports.iter().map(open));
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linux::forwarding::Pods;

    const RECORD: &str = r#"{"version":1,"entries":[{"zone":"public","kind":"port","value":"8472/udp"},{"zone":"trusted","kind":"interface","value":"ktk1"},{"zone":"trusted","kind":"interface","value":"ktv1"}]}"#;

    fn openings(has_other_links: bool) -> Openings {
        Openings {
            bridge: "ktk1".into(),
            tunnels: vec!["ktv1".into()],
            udp_ports: vec![8472],
            has_other_links,
            ipv4: Some(Pods {
                cluster_cidr: "10.244.0.0/16".parse().unwrap(),
                gateway: Some([10, 244, 1, 1].into()),
            }),
            ..Openings::default()
        }
    }

    #[test]
    fn the_cluster_cidr_is_trusted_only_with_direct_routes() {
        let zones = BTreeSet::from(["public".to_owned()]);
        let more = &entries(&openings(true), &zones) - &entries(&openings(false), &zones);
        let more: Vec<_> = more.iter().map(|entry| entry.arguments("add")).collect();
        assert_eq!(more, [["--zone=trusted", "--add-source=10.244.0.0/16"]]);
    }

    #[tokio::test]
    async fn ports_are_opened_in_the_zone_of_the_uplink() {
        let listing = "public (default)\n  interfaces: \n  ports: 22/tcp 8472/udp\n  source-ports: 1/udp\n\n\
            work (active)\n  interfaces: eth0 eth1\n  sources: fd00::/56\n  rich rules: \n\trule accept\n";
        let running = parse_zones(listing);
        let found: Vec<String> = running.iter().map(|it| it.arguments("add").join(" ")).collect();
        let expected = [
            "--zone=public --add-port=22/tcp",
            "--zone=public --add-port=8472/udp",
            "--zone=work --add-interface=eth0",
            "--zone=work --add-interface=eth1",
            "--zone=work --add-source=fd00::/56",
        ];
        assert_eq!(found, expected);
        let openings = Openings { uplinks: vec!["eth1".into()], ..openings(false) };
        let zones = uplink_zones(&openings, &running).await.unwrap();
        assert_eq!(zones, BTreeSet::from(["work".to_owned()]));
    }

    #[test]
    fn the_record_keeps_its_format_and_may_be_absent() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(RECORD_FILE);
        let mut first = Firewalld::new(dir.path());
        first.load().unwrap();
        assert!(first.added.is_empty());
        first.added = entries(&openings(false), &BTreeSet::from(["public".to_owned()]));
        first.save().unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), RECORD);

        let mut second = Firewalld::new(dir.path());
        second.load().unwrap();
        assert_eq!(second.added, first.added);
        std::fs::write(&file, RECORD.replace(":1,", ":2,")).unwrap();
        assert!(second.load().is_err());
        second.added.clear();
        second.save().unwrap();
        assert!(!file.exists());
    }
}
