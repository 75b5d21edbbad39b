//! Checks that the tests of any one crate use the dependencies that a full build has compiled.

use std::collections::BTreeSet;

use crate::{cargo, dependencies, packages};

pub const NAME: &str = "kontiki-workspace-hack";

/// The crates from the registry that a selection builds, each with its features.
fn resolved(selection: &[&str]) -> BTreeSet<String> {
    // Without a target, `cargo tree` merges what is built for macros with what is built for tests.
    let flags = ["--locked", "--target", "host-tuple", "--prefix", "none", "--format", "{p} {f}"];
    let tree = cargo(&[&["tree"], selection, &flags].concat());
    tree.lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .filter(|line| !line.is_empty() && !line.starts_with("kontiki"))
        .collect()
}

#[test]
fn every_crate_with_dependencies_uses_the_workspace_hack() {
    for package in packages().iter().filter(|package| package["name"] != NAME) {
        let names: Vec<_> = dependencies(package, true).collect();
        assert!(
            names.is_empty() || names.contains(&NAME),
            "add {NAME} to the dev-dependencies of {}",
            package["name"]
        );
    }
}

#[test]
fn workspace_hack_selects_the_features_of_the_whole_workspace() {
    let workspace = resolved(&["--workspace"]);
    // The hack leaves out RocksDB, which only this crate uses.
    assert_eq!(
        resolved(&["-p", NAME, "-p", "kontiki-storage"])
            .symmetric_difference(&workspace)
            .collect::<Vec<_>>(),
        Vec::<&String>::new(),
        "add the missing dependency or feature to tests/workspace-hack/Cargo.toml"
    );
    let changed_by_rocksdb: Vec<_> =
        resolved(&["-p", NAME]).difference(&workspace).cloned().collect();
    assert!(
        changed_by_rocksdb.is_empty(),
        "these lack a feature in the hack: {changed_by_rocksdb:?}"
    );
}

#[test]
fn own_crates_have_no_features() {
    for package in packages() {
        let features = package["features"].as_object().unwrap();
        assert!(features.is_empty(), "{} would be built once per feature set", package["name"]);
    }
}
