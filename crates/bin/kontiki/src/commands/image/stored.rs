//! `kontiki image push` uploads an image, which the cluster then keeps for one namespace. `kontiki
//! image list --stored` lists these images.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kontiki_apimachinery::pod::image::Reference;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_cluster_images::api::StoredImage;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use kontiki_local_engine::push::{self, Outgoing};
use kontiki_local_engine::{images, store};
use serde_json::json;

const MAX_NAME_BYTES: usize = 63;

#[derive(Debug, clap::Args)]
pub struct PushArgs {
    /// The name of an image in the local Docker Engine, or an image archive. Pushing an archive
    /// does not need Docker
    #[arg(value_name = "IMAGE|ARCHIVE")]
    source: String,
    /// Namespace whose pods may run the image [default: the context's]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

pub async fn push(args: PushArgs) -> Result<()> {
    let PushArgs { source, namespace, kubeconfig } = args;
    let client = kubeconfig.api_client().await?;
    let namespace = namespace.map_or_else(|| kubeconfig.namespace(), Ok)?;
    let list = store::list(&client, &namespace).await?;
    let path = Path::new(&source);
    let engine;
    let outgoing = if path.is_file() {
        let read = Outgoing::from_file(path, &list.architectures).await;
        read.with_context(|| format!("failed to read {source}"))?
    } else {
        let neither = || format!("{source} is neither a file nor an image of the Docker Engine");
        ensure!(Reference::parse(&source).is_some(), neither());
        engine = images::engine().await.with_context(|| {
            format!(
                "{source} is not a file, and looking it up as an image in the Docker Engine failed"
            )
        })?;
        let image = engine.named_image(&source).await?.with_context(neither)?;
        Outgoing::from_engine(&engine, &image.for_nodes(&list.architectures)).await?
    };
    let description = outgoing.description();
    store::check_platform(
        &list.architectures,
        &source,
        &description.os,
        &description.architecture,
    )?;
    let image = outgoing.reference(&namespace, &name_of(&source))?;
    let pushed = push::push(&client, &image, &source, outgoing).await;
    let pushed = pushed.with_context(|| format!("failed to upload {source}"))?;
    eprintln!("{source}: {pushed}");
    pushed.stored.warnings.iter().for_each(|it| output::warn(it));
    if list.other_nodes > 0 {
        output::warn("some nodes have an older agent or a stock kubelet, and cannot run the image");
    }
    if list.architectures.len() > 1 {
        let architecture = &pushed.stored.description.architecture;
        eprintln!(
            "note: the nodes have different architectures. Give the pods of this image the node \
             selector kubernetes.io/arch={architecture}."
        );
    }
    println!("{}", pushed.stored.image);
    Ok(())
}

/// Derives a DNS label from an image name or a path. It uses the last part, without the tag or the
/// file extension.
fn name_of(source: &str) -> String {
    let last = source.rsplit('/').next().unwrap_or(source);
    let stem = last.split([':', '@', '.']).next().unwrap_or(last);
    let to_label = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let label: String = stem.chars().map(to_label).take(MAX_NAME_BYTES).collect();
    match label.trim_matches('-') {
        "" => "image".to_owned(),
        label => label.to_owned(),
    }
}

pub async fn list(
    kubeconfig: &KubeconfigArgs,
    namespace: Option<String>,
    format: FormatArgs,
) -> Result<()> {
    let namespace = namespace.map_or_else(|| kubeconfig.namespace(), Ok)?;
    let images = store::list(&kubeconfig.api_client().await?, &namespace).await?.items;
    if format.is_document() {
        return format.print(&json!({"images": images}));
    }
    let cells = |it: &StoredImage| {
        vec![
            it.image.to_string(),
            it.description.architecture.clone(),
            output::size(it.description.size_bytes),
            if it.nodes.is_empty() { "-".to_owned() } else { it.nodes.join(",") },
            if it.is_backed_up { "yes" } else { "no" }.to_owned(),
        ]
    };
    let rows: Vec<_> = images.iter().map(cells).collect();
    output::table(&["IMAGE", "ARCH", "SIZE", "COPIES", "BACKED UP"], &rows);
    for stored in &images {
        stored.warnings.iter().for_each(|it| output::warn(&format!("{}: {it}", stored.image)));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::name_of;

    #[test]
    fn names_are_dns_labels() {
        let names = ["host:5000/team/My_App:1.2", "out/web.tar.gz", "./.tar"].map(name_of);
        assert_eq!(names, ["my-app", "web", "image"]);
    }
}
