//! Checks dependencies: their licences, their sources, and banned crates.
//!
//! The same checks as cargo-deny's `licenses`, `sources` and `bans`, over `cargo metadata`:
//! building that tool would take longer than a warm run of the whole suite. Its check of advisories
//! needs a network, and runs in a workflow.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{metadata, workspace_hack};

/// Licences that are compatible with Apache-2.0. MPL-2.0 is a per-file copyleft, so such a crate
/// must not be edited here.
const LICENSES: &[&str] = &[
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "ISC",
    "MIT",
    "MPL-2.0",
    "MPL-2.0+",
    "Unicode-3.0",
    "Unlicense",
    "Zlib",
];

/// Banned crates, each with the reason.
const BANNED: &[(&str, &str)] = &[
    ("openssl-sys", "one TLS stack: rustls"),
    ("native-tls", "one TLS stack: rustls"),
    ("aws-lc-sys", "one crypto provider: ring; this one needs cmake and builds slowly"),
    ("serde_yaml", "unmaintained, no bound on aliases"),
    ("async-std", "one runtime: tokio"),
];

/// Dependencies that only generated code uses.
const GENERATED: &[&str] = &["tonic-prost"];

/// All packages of the lock file that this platform builds.
fn packages() -> Vec<Value> {
    let metadata = metadata(&["--locked", "--filter-platform", "host-tuple"]);
    let packages = metadata["packages"].as_array().unwrap().clone();
    assert!(packages.len() > 100, "only {} packages", packages.len());
    packages
}

/// Whether an SPDX expression can be satisfied by licences of the list. `/` is an older spelling of
/// `OR`.
fn is_allowed(expression: &str) -> bool {
    let expression = expression.replace('/', " OR ");
    let inner = |text: &str| text.trim().trim_matches(['(', ')']).trim().to_owned();
    // Published crates do not mix `AND` and `OR` without parentheses.
    expression
        .split(" AND ")
        .all(|all| inner(all).split(" OR ").any(|one| LICENSES.contains(&inner(one).as_str())))
}

#[test]
fn licenses_are_compatible() {
    assert!(is_allowed("MIT/Apache-2.0") && is_allowed("(MIT OR Foo) AND Unicode-3.0"));
    assert!(!is_allowed("GPL-3.0") && !is_allowed("MIT AND GPL-3.0"));
    for package in packages() {
        let license = package["license"].as_str().unwrap_or("none");
        assert!(is_allowed(license), "{} is {license}", package["name"]);
    }
}

#[test]
fn dependencies_come_from_crates_io_or_the_workspace() {
    for package in packages() {
        let source = package["source"].as_str().unwrap_or("here");
        let from_registry = source == "registry+https://github.com/rust-lang/crates.io-index";
        let is_fine = from_registry || source == "here";
        assert!(is_fine, "{} comes from {source}", package["name"]);
    }
}

#[test]
fn banned_crates_are_absent() {
    for package in packages() {
        let banned = BANNED.iter().find(|(name, _)| package["name"] == *name);
        assert!(banned.is_none(), "{banned:?}");
    }
}

#[test]
fn no_dependency_is_unused() {
    let is_between_names = |c: char| !(c.is_alphanumeric() || c == '_');
    for package in super::packages() {
        if package["name"] == workspace_hack::NAME {
            continue;
        }
        let manifest = Path::new(package["manifest_path"].as_str().unwrap());
        let mut sources = super::sources(manifest.parent().unwrap());
        // Examples may be elsewhere.
        let targets = package["targets"].as_array().unwrap().iter();
        sources.extend(targets.map(|it| PathBuf::from(it["src_path"].as_str().unwrap())));
        if package["name"] == "kontiki-tests" {
            // Its tests include the examples as modules.
            sources.extend(super::sources(&super::root().join("examples")));
        }
        let text: String = sources.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
        let names: BTreeSet<&str> = text.split(is_between_names).collect();
        for dependency in package["dependencies"].as_array().unwrap() {
            let renamed = dependency["rename"].as_str();
            let name = renamed.or(dependency["name"].as_str()).unwrap();
            let is_named = names.contains(name.replace('-', "_").as_str());
            assert!(
                is_named || GENERATED.contains(&name) || name == workspace_hack::NAME,
                "{} does not use {name}",
                package["name"]
            );
        }
    }
}

#[test]
fn workspace_hack_has_no_dependency_of_its_own() {
    let packages = super::packages();
    let (hack, others): (Vec<_>, Vec<_>) =
        packages.iter().partition(|package| package["name"] == workspace_hack::NAME);
    let used: BTreeSet<_> =
        others.into_iter().flat_map(|package| super::dependencies(package, true)).collect();
    for name in super::dependencies(hack[0], true) {
        assert!(used.contains(name), "only {} uses {name}", workspace_hack::NAME);
    }
}
