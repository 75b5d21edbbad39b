//! Compiles the helper programs (pause, init, and the sample server of crates/node/sample) into
//! static binaries that the crate embeds, so that they need no registry.

use std::path::{Path, PathBuf};
use std::process::Command;

fn main() {
    compile(Path::new("helpers/pause.rs"), "pause");
    compile(Path::new("helpers/init.rs"), "init");
    compile(Path::new("../sample/src/main.rs"), "sample");
}

/// rustc finds the modules beside `source` itself. Any change in that directory triggers a rebuild.
fn compile(source: &Path, name: &str) {
    let dir = source.parent().expect("a file has a directory");
    println!("cargo::rerun-if-changed={}", dir.display());
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let out = PathBuf::from(std::env::var("OUT_DIR").expect("cargo sets it")).join(name);
    // The programs run where Kontiki runs, which in a cross build is not this machine.
    let target = std::env::var("TARGET").expect("cargo sets it");
    let linker = std::env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}"));
    let status = Command::new(rustc)
        .args(["--target", &target])
        .args(linker)
        .args(["--edition=2024", "--crate-type=bin", "-Copt-level=s", "-Cpanic=abort"])
        .args(["-Clto=fat", "-Ccodegen-units=1", "-Cstrip=symbols", "-Ctarget-feature=+crt-static"])
        .args(["-Crelocation-model=static", "--crate-name", name])
        .arg("-o")
        .arg(&out)
        .arg(source)
        .status()
        .expect("rustc runs");
    assert!(status.success(), "{name} did not compile");
}
