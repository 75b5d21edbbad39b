//! Compiles the CNI plugin into a static binary that the crate embeds, so that the agent can
//! install it on any machine.

use std::path::PathBuf;
use std::process::Command;

const SOURCE: &str = "helpers/plugin.rs";

fn main() {
    println!("cargo::rerun-if-changed={SOURCE}");
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let out = PathBuf::from(std::env::var("OUT_DIR").expect("cargo sets it")).join("plugin");
    // The program runs where Kontiki runs, which in a cross build is not this machine.
    let target = std::env::var("TARGET").expect("cargo sets it");
    let linker = std::env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}"));
    let status = Command::new(rustc)
        .args(["--target", &target])
        .args(linker)
        .args(["--edition=2024", "--crate-type=bin", "-Copt-level=s", "-Cpanic=abort"])
        .args(["-Clto=fat", "-Ccodegen-units=1", "-Cstrip=symbols", "-Ctarget-feature=+crt-static"])
        .args(["-Crelocation-model=static", "-o"])
        .arg(out)
        .arg(SOURCE)
        .status()
        .expect("rustc runs");
    assert!(status.success(), "{SOURCE} did not compile");
}
