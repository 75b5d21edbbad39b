//! Allocates ranges of the machine's user and group ids to the user namespaces of pods, as a
//! kubelet does.
//!
//! Each pod gets 65,536 ids, and the same range serves for users and groups. The only record is the
//! file `userns` in the pod's directory. An allocation therefore survives a restart of the agent,
//! and ends when the directory is removed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{fs, io};

use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::node::NodeInfo;
use kontiki_runtime::IdRange;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const IDS_PER_POD: u32 = 1 << 16;
/// The blocks of `IDS_PER_POD` ids that pods may get. The first block is excluded because it holds
/// the machine's own users. The last block is excluded because it holds the id 2³² - 1, which the
/// kernel refuses.
const ALL_BLOCKS: Range<u32> = 1..u32::MAX / IDS_PER_POD;
/// If `/etc/subuid` gives subordinate ids to this user, pods only get ids from that range.
const OWNER: &str = "kubelet";
const FILE: &str = "userns";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "{0}: expected one line {OWNER}:FIRST:COUNT, in which both numbers are positive multiples of {IDS_PER_POD}"
    )]
    InvalidEntry(PathBuf),
    #[error("the user {OWNER} must have the same ids in /etc/subuid and /etc/subgid")]
    DifferentEntries,
    #[error(
        "all {0} ranges are in use. Give the user {OWNER} more ids in /etc/subuid and \
         /etc/subgid."
    )]
    Exhausted(usize),
    #[error(transparent)]
    Path(#[from] PathError),
}

/// The content of the file `userns`, in the kubelet's format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mappings {
    uid_mappings: [Mapping; 1],
    gid_mappings: [Mapping; 1],
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mapping {
    host_id: u32,
    container_id: u32,
    length: u32,
}

/// Returns the id range of a pod, and allocates a range if the pod has none yet.
pub fn allocate(node: &NodeInfo, pod_uid: &str) -> Result<IdRange, Error> {
    allocate_with(node, pod_uid, Path::new("/etc"))
}

/// Frees the ids of a pod that will not run again.
pub fn release(node: &NodeInfo, pod_uid: &str) {
    // Errors are ignored: most pods have no such file, and a file that remains is removed with the
    // pod's directory.
    let _ = fs::remove_file(node.pod_dir(pod_uid).join(FILE));
}

fn allocate_with(node: &NodeInfo, pod_uid: &str, etc: &Path) -> Result<IdRange, Error> {
    static ALLOCATING: Mutex<()> = Mutex::new(());
    let _guard = ALLOCATING.lock();
    let pod_dir = node.pod_dir(pod_uid);
    if let Some(range) = read(&pod_dir) {
        return Ok(range);
    }
    let blocks = allowed_blocks(etc)?;
    let used: BTreeSet<u32> = files::list(&node.data_dir.join("pods"))
        .filter_map(|dir| read(&dir))
        .map(|range| range.first / IDS_PER_POD)
        .collect();
    // A random start makes it unlikely that other agents on this machine choose the same ids.
    let start = blocks.start + node.random.below(blocks.len() as u64) as u32;
    let free = (start..blocks.end).chain(blocks.start..start).find(|block| !used.contains(block));
    let first = free.ok_or(Error::Exhausted(blocks.len()))? * IDS_PER_POD;
    let range = IdRange { first, length: IDS_PER_POD };
    write(&pod_dir, range).map_err(with_path(&pod_dir))?;
    Ok(range)
}

fn read(pod_dir: &Path) -> Option<IdRange> {
    let Mappings { uid_mappings: [users], .. } = files::read_json(&pod_dir.join(FILE)).ok()?;
    let is_valid = users.length == IDS_PER_POD
        && users.host_id.is_multiple_of(IDS_PER_POD)
        && ALL_BLOCKS.contains(&(users.host_id / IDS_PER_POD));
    is_valid.then_some(IdRange { first: users.host_id, length: users.length })
}

/// Records a pod's range. The file is not synced, because losing it in a power failure is harmless.
/// No process uses the ids afterwards. Files in volumes do not depend on the range either: their
/// mounts are idmapped, so the files are stored with the owners that the pod sees.
fn write(pod_dir: &Path, range: IdRange) -> io::Result<()> {
    let mapping = [Mapping { host_id: range.first, container_id: 0, length: range.length }];
    let json = serde_json::to_vec(&Mappings { uid_mappings: mapping, gid_mappings: mapping })?;
    fs::create_dir_all(pod_dir)?;
    fs::write(pod_dir.join(FILE), json)
}

/// The blocks that this machine allows pods to use. The range is never empty.
fn allowed_blocks(etc: &Path) -> Result<Range<u32>, Error> {
    let users = subordinate_blocks(&etc.join("subuid"))?;
    if users != subordinate_blocks(&etc.join("subgid"))? {
        return Err(Error::DifferentEntries);
    }
    Ok(users.unwrap_or(ALL_BLOCKS))
}

/// The blocks that a file in the format of `subuid(5)` gives to [`OWNER`], if any.
fn subordinate_blocks(path: &Path) -> Result<Option<Range<u32>>, Error> {
    let content = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(with_path(path))?,
    };
    let text = String::from_utf8_lossy(&content);
    let mut entries = text
        .trim_start_matches('\u{feff}')
        .lines()
        .filter_map(|line| line.trim().strip_prefix(OWNER)?.strip_prefix(':'));
    let Some(entry) = entries.next() else {
        return Ok(None);
    };
    let blocks = if entries.next().is_none() { parse_blocks(entry) } else { None };
    blocks.map(Some).ok_or_else(|| Error::InvalidEntry(path.to_owned()))
}

/// Parses `FIRST:COUNT`.
fn parse_blocks(entry: &str) -> Option<Range<u32>> {
    let in_blocks = |number: &str| {
        let ids: u32 = number.parse().ok()?;
        (ids > 0 && ids.is_multiple_of(IDS_PER_POD)).then_some(ids / IDS_PER_POD)
    };
    let (first, count) = entry.split_once(':')?;
    let start = in_blocks(first)?;
    let end = (start + in_blocks(count)?).min(ALL_BLOCKS.end);
    (start < end).then_some(start..end)
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::*;
    use crate::testing::{TempDir, node_info};

    /// A directory that serves as data directory and as `/etc`.
    fn machine(subuid: &str, subgid: &str) -> TempDir {
        let dir = TempDir::new();
        fs::write(dir.join("subuid"), subuid).unwrap();
        fs::write(dir.join("subgid"), subgid).unwrap();
        dir
    }

    fn node(dir: &Path) -> NodeInfo {
        node_info(ManualClock::new(0), Some(dir.to_owned()))
    }

    #[test]
    fn pods_get_separate_ids_and_keep_them_until_they_are_released() {
        let entries = "\u{feff}kubelet:131072:131072\r\nkubelet2:100000:65536\r\n";
        let dir = machine(entries, entries);
        let first = |uid: &str| allocate_with(&node(&dir), uid, &dir).map(|range| range.first);
        let a = first("a").unwrap();
        let b = first("b").unwrap();
        assert_eq!(BTreeSet::from([a, b]), BTreeSet::from([131_072, 196_608]));
        assert_eq!(first("a").unwrap(), a);
        assert!(matches!(first("c"), Err(Error::Exhausted(2))));
        release(&node(&dir), "b");
        assert_eq!(first("c").unwrap(), b);
    }

    #[test]
    fn ids_of_the_machine_are_never_allocated() {
        assert_eq!(allowed_blocks(&TempDir::new()).unwrap(), 1..65_535);
        assert_eq!(parse_blocks("65536:4294901760"), Some(1..65_535));
        let dir = machine("", "");
        write(&dir.join("pods/a"), IdRange { first: 0, length: IDS_PER_POD }).unwrap();
        assert!(allocate_with(&node(&dir), "a", &dir).unwrap().first >= IDS_PER_POD);
    }

    #[test]
    fn invalid_entries_are_refused() {
        for entry in [
            "0:65536",
            "100000:65536",
            "65536:0",
            "65536:1000",
            "65536",
            "x:y",
            "4294901760:65536",
            "65536:65536\nkubelet:131072:65536",
        ] {
            let line = format!("kubelet:{entry}\n");
            let result = allowed_blocks(&machine(&line, &line));
            assert!(matches!(result, Err(Error::InvalidEntry(_))), "{entry}");
        }
        let result = allowed_blocks(&machine("kubelet:65536:65536\n", ""));
        assert!(matches!(result, Err(Error::DifferentEntries)));
    }

    #[test]
    fn file_has_the_kubelets_format() {
        let dir = TempDir::new();
        write(&dir, IdRange { first: 131_072, length: IDS_PER_POD }).unwrap();
        let mapping = r#"[{"hostId":131072,"containerId":0,"length":65536}]"#;
        let expected = format!(r#"{{"uidMappings":{mapping},"gidMappings":{mapping}}}"#);
        assert_eq!(fs::read_to_string(dir.join(FILE)).unwrap(), expected);
    }
}
