//! Checks which of the workspace's crates depend on which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use crate::{architecture_page, dependencies, packages, root};

/// The folders of `crates/`, lowest first.
const LAYERS: &[&str] =
    &["base", "api", "store", "machine", "node", "control-plane", "tools", "bin"];

/// Crates, each with those that it must not need, even indirectly or in its tests. If it needs an
/// item of one of them, move the item to a lower crate.
const ABSENT: &[(&str, &[&str])] = &[
    ("policy", &["kinds"]),
    ("pki", &["apiserver", "controllers", "kinds", "state"]),
    ("client", &["kinds", "state"]),
    ("config", &["kinds", "runtime", "scheduler", "state"]),
    ("join", &["agent"]),
    ("upgrade", &["network"]),
    ("agent-core", &["agent"]),
    ("agent-images", &["agent-volumes"]),
    ("agent-volumes", &["agent-devices", "agent-stats"]),
    ("agent", &["state"]),
    ("streaming", &["apiserver"]),
    ("scheduler", &["kinds"]),
    ("apiserver", &["controllers"]),
    ("dispatcher", &["controllers"]),
    ("compose", &["local"]),
    ("bench", &["kinds"]),
    ("actions", &["controllers"]),
];

/// Each of these libraries is a direct dependency of one crate only.
const ENGINE_OWNERS: &[(&str, &str)] = &[
    ("rocksdb", "kontiki-storage"),
    ("openraft", "kontiki-consensus"),
    ("bollard", "kontiki-runtime"),
];

/// The packages below `crates/` by name, each with its folder, such as `api/kinds`.
fn crates(packages: &[Value]) -> BTreeMap<&str, (&str, &Value)> {
    let crates_folder = root().join("crates");
    let mut found = BTreeMap::new();
    for package in packages {
        let folder = Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap();
        if let Ok(folder) = folder.strip_prefix(&crates_folder) {
            found.insert(package["name"].as_str().unwrap(), (folder.to_str().unwrap(), package));
        }
    }
    assert!(found.len() > 20, "only {} crates found", found.len());
    found
}

/// The position of a crate's folder in `LAYERS`.
fn layer(folder: &str) -> usize {
    LAYERS
        .iter()
        .position(|layer| Path::new(folder).starts_with(layer))
        .unwrap_or_else(|| panic!("{folder} is in no layer"))
}

/// The folders in the code map, in the order of its rows.
fn code_map(page: &str) -> Vec<&str> {
    let (_, section) = page.split_once("\n## Code map\n").unwrap();
    section
        .lines()
        .skip_while(|line| !line.starts_with('|'))
        .take_while(|line| line.starts_with('|'))
        .filter_map(|row| row.strip_prefix("| `")?.split('`').next())
        .collect()
}

/// The workspace's crates that a crate needs, directly or not, and their direct dependencies.
fn needed_by<'a>(packages: &'a [Value], name: &'a str, with_dev: bool) -> BTreeSet<&'a str> {
    let mut pending = vec![(name, with_dev)];
    let mut seen = BTreeSet::new();
    while let Some((name, with_dev)) = pending.pop() {
        if let Some(package) = packages.iter().find(|package| package["name"] == name) {
            let new = dependencies(package, with_dev).filter(|name| seen.insert(*name));
            pending.extend(new.map(|name| (name, false)));
        }
    }
    seen
}

#[test]
fn code_map_lists_each_crate_once_by_layer() {
    let page = architecture_page();
    let packages = packages();
    let mut rows = code_map(&page);
    assert!(rows.is_sorted_by_key(|folder| layer(folder)), "the layers are {LAYERS:?}: {rows:?}");
    let mut folders: Vec<&str> =
        crates(&packages).into_values().map(|(folder, _)| folder).collect();
    rows.sort_unstable();
    folders.sort_unstable();
    assert_eq!(rows, folders, "the code map needs one row for each crate");
}

#[test]
fn dependencies_follow_the_code_map() {
    let page = architecture_page();
    let packages = packages();
    let rows = code_map(&page);
    let crates = crates(&packages);
    let row = |name: &str| {
        let (folder, _) = crates[name];
        rows.iter()
            .position(|row| *row == folder)
            .unwrap_or_else(|| panic!("the code map has no row for {folder}"))
    };
    for (&name, &(_, package)) in &crates {
        for dependency in dependencies(package, false).filter(|name| name.starts_with("kontiki")) {
            assert!(row(dependency) < row(name), "{name} may not depend on {dependency}");
        }
    }
}

#[test]
fn crates_and_their_tests_use_no_higher_layer() {
    let packages = packages();
    let crates = crates(&packages);
    for &(folder, package) in crates.values() {
        for &(used, _) in dependencies(package, true).filter_map(|name| crates.get(name)) {
            assert!(layer(used) <= layer(folder), "{folder} may not depend on {used}");
        }
    }
}

#[test]
fn unwanted_dependencies_stay_absent() {
    let packages = packages();
    let crates = crates(&packages);
    let full_name = |name: &str| {
        let name = format!("kontiki-{name}");
        assert!(crates.contains_key(name.as_str()), "there is no crate {name}");
        name
    };
    for &(name, unwanted) in ABSENT {
        let name = full_name(name);
        let needed = needed_by(&packages, &name, true);
        for &other in unwanted {
            let other = full_name(other);
            assert!(!needed.contains(other.as_str()), "{name} may not depend on {other}");
        }
    }
    // The agent's tests validate their pods as the API server would.
    let needed = needed_by(&packages, "kontiki-agent", false);
    assert!(!needed.contains("kontiki-kinds"), "only the agent's tests may depend on the kinds");
}

#[test]
fn control_plane_builds_without_rocksdb() {
    let packages = packages();
    assert!(needed_by(&packages, "kontiki-server", true).contains("rocksdb"));
    for name in [
        "apiserver",
        "rest",
        "controllers",
        "controller-manager",
        "dispatcher",
        "backups",
        "replica-settings",
        "health-monitor",
        "agent",
    ] {
        let name = format!("kontiki-{name}");
        assert!(!needed_by(&packages, &name, true).contains("rocksdb"), "{name} needs RocksDB");
    }
}

#[test]
fn each_engine_has_one_owner() {
    for package in packages().into_iter().filter(|it| it["name"] != crate::workspace_hack::NAME) {
        let name = package["name"].as_str().unwrap();
        for (engine, owner) in ENGINE_OWNERS {
            assert!(
                name == *owner
                    || dependencies(&package, false).all(|dependency| dependency != *engine),
                "{name} depends on {engine}, which belongs to {owner}"
            );
        }
    }
}
