//! Compiles this crate's `proto/` with protox and prost. The messages that it imports from the
//! public `proto/` are not generated again, but taken from `kontiki-proto`.

use std::path::PathBuf;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    let (internal, public) = (folder.join("proto"), folder.join("../../../proto"));
    println!("cargo::rerun-if-changed={}", internal.display());
    println!("cargo::rerun-if-changed={}", public.display());
    let files = [internal.join("cluster.proto"), internal.join("node.proto")];
    let descriptors = protox::compile(files, [internal, public])?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::codec::SmallBuffers")
        .extern_path(".kontiki.cluster.v1", "::kontiki_proto::cluster")
        .extern_path(".kontiki.node.v1", "::kontiki_proto::node")
        .compile_fds(descriptors)?;
    Ok(())
}
