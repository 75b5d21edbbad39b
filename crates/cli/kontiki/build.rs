//! Embeds the commit in the binary, for `/version` and `kontiki version`.
//!
//! Release builds also pack relative relocations (DT_RELR). Unpacked, they take 2.8 MB that the loader reads, and so keeps
//! resident, in every process. Packing needs glibc 2.36 (Debian 12) and GNU ld 2.38: mold, which links everything else, omits
//! the version dependency that glibc requires of such a binary.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    embed_commit();
    let target = |what: &str| std::env::var(format!("CARGO_CFG_TARGET_{what}")).unwrap_or_default();
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if is_release && (target("OS"), target("ENV")) == ("linux".into(), "gnu".into()) {
        println!("cargo:rustc-link-arg-bins=-fuse-ld=bfd");
        println!("cargo:rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// Exports the commit, its date and whether the work tree is dirty. All are empty outside a repository.
fn embed_commit() {
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]);
    if !log.is_empty() {
        println!("cargo:rerun-if-changed={log}");
    }
    let commit = git(&["rev-parse", "HEAD"]);
    let tree_state = match git(&["status", "--porcelain", "--untracked-files=no"]).as_str() {
        _ if commit.is_empty() => "",
        "" => "clean",
        _ => "dirty",
    };
    let date = git(&[
        "log",
        "-1",
        "--date=format-local:%Y-%m-%dT%H:%M:%SZ",
        "--format=%cd",
    ]);
    let package = std::env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let version = match commit.get(..12) {
        Some(short) => format!("{package} ({short})"),
        None => package,
    };
    for (name, value) in [
        ("VERSION", &*version),
        ("COMMIT", &*commit),
        ("TREE_STATE", tree_state),
        ("DATE", &date),
    ] {
        println!("cargo:rustc-env=KONTIKI_{name}={value}");
    }
}

fn git(arguments: &[&str]) -> String {
    std::process::Command::new("git")
        .args(arguments)
        .env("TZ", "UTC")
        .output()
        .ok()
        .filter(|output| output.status.success())
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}
