//! Copies the images that a node could not pull again from one runtime to another.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result};
use kontiki_io::files;
use kontiki_runtime::images::{OLD_PAUSE_IMAGES, PAUSE_IMAGE};
use kontiki_runtime::{Image, Runtime};
use serde::de::IgnoredAny;

/// The agent's records of its pulls, by image id, or by reference if an earlier version wrote them.
const PULLED: &str = "pulled-images.json";

/// Returns the names of each image that the node has not pulled from a registry. A pulled image
/// must not be copied. The copy would have another ID and count as preloaded, so that all pods
/// could use it even if the image is private.
pub async fn without_registry(runtime: &dyn Runtime, data_dir: &Path) -> Result<Vec<Vec<String>>> {
    let path = data_dir.join(PULLED);
    let mut pulled: BTreeMap<String, IgnoredAny> = BTreeMap::new();
    if path.exists() {
        pulled = serde_json::from_str(&files::read(&path)?)
            .with_context(|| format!("cannot read {}", path.display()))?;
    }
    let images = runtime.images().await.context("cannot list the images")?;
    Ok(select(images, &pulled.into_keys().collect()))
}

fn select(images: Vec<Image>, pulled: &BTreeSet<String>) -> Vec<Vec<String>> {
    // Each runtime loads the pause image itself.
    let is_needless = |name: &String| {
        pulled.contains(name) || name == PAUSE_IMAGE || OLD_PAUSE_IMAGES.contains(&name.as_str())
    };
    images
        .into_iter()
        .filter(|image| !pulled.contains(&image.id))
        .map(|image| image.tags)
        .filter(|names| !names.is_empty() && !names.iter().any(is_needless))
        .collect()
}

pub async fn copy(source: &dyn Runtime, target: &dyn Runtime, names: &[String]) -> Result<()> {
    let failed = || format!("cannot copy the image {}", names.join(", "));
    let archive = source.save(names).await.with_context(failed)?;
    target.load(archive).await.with_context(failed).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_images_that_were_not_pulled_are_copied() {
        let image = |id: &str, names: &[&str]| Image {
            id: id.to_owned(),
            tags: names.iter().map(|name| (*name).to_owned()).collect(),
            ..Image::default()
        };
        let images = vec![
            image("1", &["built:1", "built:2"]),
            image("2", &["private:1"]),
            image("3", &["legacy:1"]),
            image("4", &[]),
            image("5", &[PAUSE_IMAGE]),
        ];
        let pulled = ["2".to_owned(), "legacy:1".to_owned()].into();
        assert_eq!(select(images, &pulled), [["built:1", "built:2"]]);
    }
}
