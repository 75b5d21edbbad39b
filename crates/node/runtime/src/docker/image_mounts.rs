//! Mounts of images (`--mount type=image`), named so that all engines since Docker 28 accept them.
//!
//! The engine derives a file name from each mount. Docker 28 uses the container's id and the
//! source, and so rejects a second mount of the same source. Docker 29.0 to 29.1.3 use
//! `ID,src=SOURCE,dst=TARGET` in hexadecimal, which is too long for a file name with a complete
//! image id as its source. Any prefix of an id names the image, so each mount's source is a prefix
//! of a different length that is short enough.

use std::collections::BTreeSet;

use bollard::models::{Mount, MountImageOptions, MountType};

use crate::Error;
use crate::types::ImageMount;

/// The bytes that source and target may have together in Docker 29.0 to 29.1.3: half of the longest
/// file name, less the container's id and the separators.
const SOURCE_AND_TARGET_BYTES: usize = 255 / 2 - 64 - ",src=,dst=".len();
/// The shortest prefix. The engine rejects a prefix that two images share, which happens for one
/// pair in 16 million.
const MIN_ID_DIGITS: usize = 6;

pub fn mounts(images: &[ImageMount]) -> Vec<Mount> {
    // The longest targets have the fewest prefixes to choose from, so they go first. Reordering is
    // safe, because the engine sorts mounts by their depth.
    let mut images: Vec<&ImageMount> = images.iter().collect();
    images.sort_by_key(|image| std::cmp::Reverse(image.target.len()));
    let mut taken = BTreeSet::new();
    let mut mounts = Vec::new();
    for image in images {
        let id = image.image.trim_start_matches("sha256:");
        let room = SOURCE_AND_TARGET_BYTES.saturating_sub(image.target.len());
        // If no prefix fits, the mount still works with other versions of Docker.
        let lengths = (MIN_ID_DIGITS..=room).rev().chain((MIN_ID_DIGITS..=id.len()).rev());
        let mut prefixes = lengths.filter_map(|length| id.get(..length));
        let source = prefixes.find(|prefix| taken.insert(*prefix)).unwrap_or(id);
        mounts.push(Mount {
            typ: Some(MountType::IMAGE),
            source: Some(source.to_owned()),
            target: Some(image.target.clone()),
            image_options: (!image.sub_path.is_empty())
                .then(|| MountImageOptions { subpath: Some(image.sub_path.clone()) }),
            ..Mount::default()
        });
    }
    mounts
}

/// Whether an engine of this version limits the length of a mount's source and target.
pub fn limits_length(version: &str) -> bool {
    let numbers: Vec<u32> = version
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|it| it.parse().ok())
        .take(3)
        .collect();
    matches!(numbers[..], [29, 0, _] | [29, 1, 0..=3])
}

/// Adds the remedy to the engine's error about a target that leaves no room for a source. Depending
/// on the image store, that error comes from the container's creation or from its start.
pub fn explain(error: Error) -> Error {
    match error {
        Error::Refused(message) if is_about_length(&message) => Error::Refused(format!(
            "Docker 29.0 to 29.1.3 cannot mount an image at a path of more than {} bytes \
             ({message}). Shorten the mountPath, or upgrade Docker.",
            SOURCE_AND_TARGET_BYTES - MIN_ID_DIGITS
        )),
        other => other,
    }
}

fn is_about_length(message: &str) -> bool {
    message.contains("file name too long") && message.contains(&hex::encode(",dst="))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id() -> String {
        "0123456789abcdef".repeat(4)
    }

    fn mount(target: &str) -> ImageMount {
        ImageMount {
            image: format!("sha256:{}", id()),
            sub_path: String::new(),
            target: target.into(),
        }
    }

    /// The file name that Docker 29.0 to 29.1.3 derive from a mount.
    fn layer_name(mount: &Mount) -> String {
        let source = mount.source.as_ref();
        let target = mount.target.as_ref();
        let source = source.unwrap();
        let target = target.unwrap();
        hex::encode(format!("{},src={source},dst={target}", id()))
    }

    #[test]
    fn sources_are_distinct_prefixes_that_fit_a_file_name() {
        let targets = ["/a", "/b", "/a/b", &"/".repeat(46), &"/".repeat(47)];
        let mounts = mounts(&targets.map(mount));
        let sources: BTreeSet<_> = mounts.iter().flat_map(|it| &it.source).collect();
        assert_eq!(sources.len(), targets.len());
        assert!(sources.iter().all(|source| id().starts_with(*source)));
        assert!(mounts.iter().all(|mount| layer_name(mount).len() <= 255));
    }

    #[test]
    fn longer_target_gets_the_whole_id_and_an_explanation() {
        let mounts = mounts(&[mount(&"/".repeat(48))]);
        assert_eq!(mounts[0].source, Some(id()));
        let refusal = format!("mkdir /{}: file name too long", layer_name(&mounts[0]));
        let explained = explain(Error::Refused(refusal)).to_string();
        assert!(explained.contains("more than 47 bytes"), "{explained}");
        let other = Error::Refused("mkdir /a: file name too long".into());
        assert_eq!(explain(other.clone()), other);
    }

    #[test]
    fn only_some_versions_limit_the_length() {
        for version in ["29.0.0", "29.0.4", "29.1.3", "29.1.3+dfsg1", "29.1.0-rc.1"] {
            assert!(limits_length(version), "{version}");
        }
        for version in ["28.5.2", "29.1.4", "29.1.30", "29.2.0", "dev", ""] {
            assert!(!limits_length(version), "{version}");
        }
    }

    #[test]
    fn sub_path_is_an_option() {
        let part = ImageMount { sub_path: "etc".into(), ..mount("/part") };
        let options = mounts(&[part, mount("/a")]).into_iter();
        let sub_paths: Vec<_> = options.map(|it| it.image_options?.subpath).collect();
        assert_eq!(sub_paths, [Some("etc".to_owned()), None]);
    }
}
