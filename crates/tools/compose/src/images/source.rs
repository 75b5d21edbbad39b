//! Decides where the nodes get the image of a container.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The container keeps the image name from the Compose file. The nodes have that image, or pull
    /// it.
    Name,
    /// The image of the local engine is uploaded to the cluster.
    Upload,
    /// The container keeps the image that was uploaded for it earlier.
    Deployed,
}

/// Describes the image in the local Docker Engine that has the name given in the Compose file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Local {
    /// False for every image that the project builds, even if it was pushed to a registry.
    pub is_from_registry: bool,
    /// Whether any node has the architecture of the image.
    pub can_run: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts {
    pub local: Option<Local>,
    /// Whether the container runs an image that was uploaded under this name.
    pub is_uploaded: bool,
    /// Whether `pull_policy: always` applies.
    pub is_pulled_by_nodes: bool,
    /// Whether the `--pull` flag requires an upload, even if the image came from a registry.
    pub needs_upload: bool,
}

pub(super) fn choose(facts: Facts) -> Source {
    match facts.local {
        _ if facts.is_pulled_by_nodes => Source::Name,
        Some(Local { is_from_registry: false, .. }) => Source::Upload,
        // If the container already runs an uploaded image, keep uploading, even if the image is now
        // in a registry too. Otherwise a mere `docker push` would change the image reference and
        // replace the containers. The nodes might also have an older image under that name.
        Some(Local { can_run: true, .. }) if facts.is_uploaded || facts.needs_upload => {
            Source::Upload
        }
        _ if facts.is_uploaded => Source::Deployed,
        _ => Source::Name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_local(is_from_registry: bool, can_run: bool) -> Facts {
        Facts { local: Some(Local { is_from_registry, can_run }), ..Facts::default() }
    }

    #[test]
    fn only_images_that_no_registry_has_are_uploaded() {
        assert_eq!(choose(with_local(false, true)), Source::Upload);
        assert_eq!(choose(with_local(true, true)), Source::Name);
        assert_eq!(choose(Facts::default()), Source::Name);
        assert_eq!(
            choose(Facts { is_pulled_by_nodes: true, ..with_local(false, true) }),
            Source::Name
        );
        assert_eq!(choose(Facts { needs_upload: true, ..with_local(true, true) }), Source::Upload);
    }

    #[test]
    fn a_computer_without_the_image_keeps_the_deployed_one() {
        let uploaded = |facts| choose(Facts { is_uploaded: true, ..facts });
        assert_eq!(uploaded(Facts::default()), Source::Deployed);
        assert_eq!(uploaded(with_local(true, false)), Source::Deployed);
        assert_eq!(uploaded(with_local(true, true)), Source::Upload);
        // The user has built this image for the wrong architecture. It is chosen for upload, so
        // that a later check reports the mistake.
        assert_eq!(uploaded(with_local(false, false)), Source::Upload);
    }
}
