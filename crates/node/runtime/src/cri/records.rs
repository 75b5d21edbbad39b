//! Records the settings of a sandbox or a container that CRI does not report back. A record is
//! stored as JSON in an annotation. Agents of later releases read it too, so new fields need
//! defaults.

use std::collections::{BTreeMap, HashMap};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{Error, Result, labels};

pub(super) const RECORD: &str = "kontiki.record";
/// The prefix of annotations that hold the labels that are too long for containerd.
const LONG_LABEL: &str = "kontiki.label/";
/// containerd's limit for a label's name and value together.
const MAX_LABEL_BYTES: usize = 4096;
/// A cache starts again when it has this many entries. Only entries of objects that somebody else
/// has removed accumulate.
const MAX_CACHE_ENTRIES: usize = 4096;

type Map = BTreeMap<String, String>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct SandboxRecord {
    pub name: String,
    pub hostname: String,
    pub cgroup_parent: String,
    pub privileged: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ContainerRecord {
    pub name: String,
    pub image: String,
    pub image_id: String,
    pub stop_signal: String,
    /// This and the following fields are added to the OCI spec before the start.
    pub ulimits: BTreeMap<String, (i64, i64)>,
    pub sysctls: Map,
    pub oci_annotations: Map,
}

pub(super) fn write(record: &impl Serialize, annotations: &mut Map) {
    let json = serde_json::to_string(record).expect("a record has only strings as keys");
    annotations.insert(RECORD.to_owned(), json);
}

/// The default for the objects of other clients, such as a kubelet, which have no record.
pub(super) fn read<T: DeserializeOwned + Default>(annotations: &Map) -> T {
    annotations.get(RECORD).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// Splits a container's labels into CRI's labels and annotations.
pub(super) fn split_labels(labels: &Map) -> (Map, Map) {
    let (short, long): (Map, Map) = labels
        .clone()
        .into_iter()
        .partition(|(name, value)| name.len() + value.len() <= MAX_LABEL_BYTES);
    (short, long.into_iter().map(|(name, value)| (format!("{LONG_LABEL}{name}"), value)).collect())
}

/// The inverse of [`split_labels`].
pub(super) fn join_labels(mut labels: Map, annotations: &Map) -> Map {
    labels.extend(annotations.iter().filter_map(|(name, value)| {
        Some((name.strip_prefix(LONG_LABEL)?.to_owned(), value.clone()))
    }));
    labels
}

/// The labels from which CRI's names and the paths of logs are made.
pub(super) struct Identity<'a> {
    pub namespace: &'a str,
    pub pod: &'a str,
    pub uid: &'a str,
    pub container: &'a str,
    pub attempt: u32,
}

impl<'a> Identity<'a> {
    pub fn of(labels: &'a Map) -> Result<Self> {
        let invalid = |name| Error::Refused(format!("the label {name} is missing or invalid"));
        let is_file_name = |text: &&str| !matches!(*text, "" | "." | "..") && !text.contains('/');
        let label = |name: &'static str| {
            labels.get(name).map(String::as_str).filter(is_file_name).ok_or_else(|| invalid(name))
        };
        Ok(Self {
            namespace: label(labels::POD_NAMESPACE)?,
            pod: label(labels::POD_NAME)?,
            uid: label(labels::POD_UID)?,
            container: label(labels::CONTAINER)?,
            attempt: label(labels::ATTEMPT)?.parse().map_err(|_| invalid(labels::ATTEMPT))?,
        })
    }
}

/// Values that never change, by id.
pub(super) struct Cache<T>(Mutex<HashMap<String, T>>);

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Clone> Cache<T> {
    pub fn get(&self, id: &str) -> Option<T> {
        self.0.lock().get(id).cloned()
    }

    pub fn insert(&self, id: &str, value: T) {
        let mut entries = self.0.lock();
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.clear();
        }
        entries.insert(id.to_owned(), value);
    }

    pub fn remove(&self, id: &str) -> Option<T> {
        self.0.lock().remove(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a stored record, and checks that it would be stored the same way today.
    fn read_golden<T: DeserializeOwned + Serialize + Default>(json: &str) -> T {
        let stored = Map::from([("kontiki.record".to_owned(), json.to_owned())]);
        let record: T = read(&stored);
        let mut written: Map = Map::new();
        write(&record, &mut written);
        assert_eq!(written, stored);
        record
    }

    #[test]
    fn records_keep_their_format() {
        let sandbox: SandboxRecord =
            read_golden(r#"{"name":"a","hostname":"b","cgroupParent":"/c","privileged":true}"#);
        assert_eq!(sandbox.cgroup_parent, "/c");
        let container: ContainerRecord = read_golden(concat!(
            r#"{"name":"a","image":"b:1","imageId":"sha256:c","stopSignal":"SIGQUIT","#,
            r#""ulimits":{"nofile":[1,2]},"sysctls":{"d":"3"},"ociAnnotations":{"e":"f"}}"#,
        ));
        assert_eq!(container.ulimits["nofile"], (1, 2));
    }

    #[test]
    fn record_of_another_version_is_read() {
        let stored = Map::from([(RECORD.to_owned(), r#"{"name":"a","later":1}"#.to_owned())]);
        assert_eq!(read::<ContainerRecord>(&stored).name, "a");
        assert_eq!(read::<SandboxRecord>(&stored).name, "a");
    }
}
