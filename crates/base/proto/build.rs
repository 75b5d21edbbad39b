//! Compiles `proto/` without protoc (protox) and keeps the descriptor set for reflection.

use std::path::PathBuf;

use prost::Message as _;

const SOURCES: &str = "../../../proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?).join(SOURCES);
    let files: Vec<PathBuf> = [
        "api/v1/object",
        "api/v1/gateway",
        "api/v2/finding",
        "api/v2/object",
        "api/v2/pod",
        "cluster/v1/backup",
        "cluster/v1/cluster",
        "cluster/v1/replicas",
        "cluster/v1/revocation",
        "cluster/v1/upgrade",
        "node/v1/feed",
        "node/v1/node",
        "raft/v1/raft",
    ]
    .iter()
    .map(|file| root.join(format!("kontiki/{file}.proto")))
    .collect();
    println!("cargo::rerun-if-changed={SOURCES}");
    let descriptors = protox::compile(&files, [&root])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("kontiki.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::SmallBuffers")
        .compile_fds(descriptors)?;
    Ok(())
}
