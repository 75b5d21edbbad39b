//! Embeds the commit in the binary, for `/version` and `kontiki version`, and links the C files
//! into it: the allocator's settings, and the release of the relocation table.

const C_FILES: [&str; 2] = ["src/malloc_conf.c", "src/relocations.c"];

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    embed_commit();
    link_c_files();
}

/// Links object files, not a library, which the linker would not search: jemalloc has a weak
/// definition of its variable, and nothing refers to the constructor.
fn link_c_files() {
    for file in C_FILES {
        println!("cargo:rerun-if-changed={file}");
    }
    for object in cc::Build::new().files(C_FILES).compile_intermediates() {
        println!("cargo:rustc-link-arg-bins={}", object.display());
    }
}

/// Exports the commit, its date and whether the work tree is dirty. All are empty outside a
/// repository.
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
    let date = git(&["log", "-1", "--date=format-local:%Y-%m-%dT%H:%M:%SZ", "--format=%cd"]);
    let package = std::env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let version = match commit.get(..12) {
        Some(short) => format!("{package} ({short})"),
        None => package,
    };
    for (name, value) in
        [("VERSION", &*version), ("COMMIT", &*commit), ("TREE_STATE", tree_state), ("DATE", &date)]
    {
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
