//! Compiles this crate's `proto/` with protox and prost. The messages that it imports from the
//! public `proto/` are not generated again, but taken from `kontiki-proto`.

use std::path::PathBuf;

/// `kontiki status` prints this message in JSON, and the first version sends it in JSON.
const STORE_USAGE: &str = ".kontiki.cluster.v2.StoreUsage";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    let [internal, public] = ["proto", "../../../proto"].map(|it| {
        println!("cargo::rerun-if-changed={it}");
        folder.join(it)
    });
    let files = [internal.join("cluster.proto"), internal.join("node.proto")];
    let descriptors = protox::compile(files, [internal, public])?;
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .type_attribute(STORE_USAGE, "#[derive(serde::Serialize, serde::Deserialize)]")
        .type_attribute(STORE_USAGE, r#"#[serde(default, rename_all = "camelCase")]"#)
        .codec_path("kontiki_proto::codec::SmallBuffers")
        .extern_path(".kontiki.cluster.v1", "::kontiki_proto::cluster")
        .extern_path(".kontiki.node.v1", "::kontiki_proto::node")
        .compile_fds(descriptors)?;
    Ok(())
}
