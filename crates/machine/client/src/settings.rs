//! The response of `GET /settings`. It lists the settings that each control plane replica uses, and
//! where their values come from.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::https::Connection;

pub const PATH: &str = "/settings";

/// Where a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// The cluster's ConfigMap or Secret.
    Store,
    /// The replica's config file, or a flag.
    File,
    /// The replica's `inherited.toml`, which is written when the replica joins a cluster or is
    /// restored from a snapshot.
    Inherited,
    Default,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Store => "store",
            Self::File => "file",
            Self::Inherited => "inherited",
            Self::Default => "default",
        })
    }
}

/// One key, as one replica sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Setting {
    pub key: String,
    /// The value in effect. Credentials are replaced by a placeholder.
    pub value: Option<String>,
    pub source: Source,
    /// Whether the replica's own config sets the key too, but the store takes precedence.
    pub overrides_file: bool,
    /// Why the stored value is not in effect, or does not work as intended.
    pub problem: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicaState {
    Reported,
    /// The replica runs an earlier release, which reads the settings for backups, OIDC and the like
    /// only from its config file.
    Outdated,
    Unreachable,
}

/// The settings of one replica. The lists are empty unless it has reported them.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    pub name: String,
    pub state: ReplicaState,
    /// The keys on which all replicas should agree.
    pub cluster: Vec<Setting>,
    /// The remaining keys of the replica's config, which are specific to its machine.
    pub machine: Vec<Setting>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    pub replicas: Vec<Replica>,
}

/// A setting, and the replicas that have reported it identically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row<'a> {
    #[serde(flatten)]
    pub setting: &'a Setting,
    pub replicas: Vec<&'a str>,
}

impl Settings {
    pub async fn get(connection: &mut Connection) -> Result<Self> {
        let response = connection.send("GET", PATH, Bytes::new()).await?;
        ensure!(
            response.code != 404,
            "the replica runs an earlier release, which does not report its settings. Upgrade the \
             cluster first."
        );
        response.check()?;
        serde_json::from_slice(&response.body).context("cannot decode the cluster's settings")
    }

    /// The names of the replicas in this state.
    pub fn names(&self, state: ReplicaState) -> Vec<&str> {
        self.replicas.iter().filter(|it| it.state == state).map(|it| it.name.as_str()).collect()
    }

    /// Groups the cluster-wide settings by key. Replicas that report a key identically share a row.
    pub fn by_key(&self) -> BTreeMap<&str, Vec<Row<'_>>> {
        let mut keys = BTreeMap::<_, Vec<Row<'_>>>::new();
        for replica in &self.replicas {
            for setting in &replica.cluster {
                let rows = keys.entry(setting.key.as_str()).or_default();
                match rows.iter_mut().find(|row| row.setting == setting) {
                    Some(row) => row.replicas.push(&replica.name),
                    None => rows.push(Row { setting, replicas: vec![&replica.name] }),
                }
            }
        }
        keys
    }
}

/// Whether the rows of one key have different values. Differences between default values do not
/// count, because some defaults depend on the machine's memory size.
pub fn disagree(rows: &[Row<'_>]) -> bool {
    let values: BTreeSet<_> = rows.iter().map(|row| &row.setting.value).collect();
    values.len() > 1 && rows.iter().any(|row| row.setting.source != Source::Default)
}
