//! The errors of setting up a volume. Their messages appear in `FailedMount` Events, so each
//! message includes its cause.

use std::io;
use std::path::PathBuf;

use kontiki_agent_core::api_client;
use kontiki_agent_core::files::PathError;
use kontiki_agent_core::pod::downward_api;
use kontiki_apimachinery::quantity;
use kontiki_apimachinery::volumes::DIRECTORY_STATE;
use kontiki_volume_copies::{CHOICE, Location, MOVING_TO};

use super::tree::TreeUsage;
use crate::csi;

/// An error with the name of its volume.
#[derive(Debug, thiserror::Error)]
#[error("volume \"{0}\" : {1}")]
pub struct VolumeError(String, #[source] Error);

impl VolumeError {
    pub fn new(volume: &str, source: impl Into<Error>) -> Self {
        Self(volume.to_owned(), source.into())
    }

    /// Whether the volume cannot be attached because the node has too many attachments.
    pub fn is_attach_limit_exceeded(&self) -> bool {
        matches!(self.1, Error::Csi(csi::Error::AttachLimitExceeded(_)))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} \"{1}\" not found")]
    NotFound(&'static str, String),
    #[error("{0} \"{1}\" references non-existent key: {2}")]
    MissingKey(&'static str, String, String),
    #[error(
        "the pod uses the same ConfigMaps or Secrets in several volumes, and the extra copies \
         would take more than {0} MiB. Mount one volume several times instead, or select keys with \
         `items`."
    )]
    ProjectionTooLarge(usize),
    #[error("no container {0:?}")]
    UnknownContainer(String),
    #[error("this kind of volume is not supported")]
    UnsupportedVolume,
    #[error("this kind of persistent volume is not supported on this node")]
    UnsupportedPersistentVolume,
    #[error("medium {0:?} is not supported")]
    UnsupportedMedium(String),
    #[error("PVC {claim} was not created for pod {pod} (pod is not owner)")]
    NotOwner { claim: String, pod: String },
    #[error("persistentvolumeclaim \"{0}\" is not bound")]
    Unbound(String),
    #[error("persistentvolume \"{volume}\" is not bound to persistentvolumeclaim \"{claim}\"")]
    BoundElsewhere { volume: String, claim: String },
    #[error("path \"{0}\" does not exist")]
    MissingPath(PathBuf),
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    ExclusiveVolumeInUse,
    #[error(
        "path \"{0}\" is a block device, which Kontiki does not format or mount. Mount the device \
         on the node and name that directory in the PersistentVolume, or set `volumeMode: Block`."
    )]
    UnmountedDevice(PathBuf),
    #[error("the volume's mode is Block, but its path {0:?} is not a block device")]
    NotBlockDevice(PathBuf),
    #[error(
        "the directory {path} of persistentvolume \"{volume}\" is missing. Mount its disk, or run \
         `kontiki volume restore`. To start with an empty directory, run `kubectl annotate pv \
         {volume} {DIRECTORY_STATE}-`."
    )]
    LostDirectory { volume: String, path: PathBuf },
    #[error(
        "persistentvolume \"{0}\" is being moved. If `kontiki volume move` was killed, run it \
         again, or cancel the move with `kubectl annotate pv {0} {MOVING_TO}-`."
    )]
    Moving(String),
    #[error(
        "the directory {stale} is an outdated copy of the claim {claim}. To use the current copy, \
         run `{}`.",
        .current.adopt_command(.claim)
    )]
    Superseded { claim: String, stale: Location, current: Location },
    #[error(
        "the cluster was restored, so the volume waits until the nodes have reported whether they \
         have a newer copy"
    )]
    Unchecked,
    #[error("the annotation {CHOICE} of the persistentvolume is invalid: {0}")]
    InvalidChoice(#[source] serde_json::Error),
    #[error(
        "the node is low on disk space or inodes, and the claim \"{claim}\" of {} holds {usage}. \
         The files are kept. Raise the claim's storage request, free space on the node, or delete \
         the claim.",
        kontiki_agent_core::node_pressure::quantity(*.size_bytes)
    )]
    ExceedsSize { claim: String, size_bytes: u64, usage: TreeUsage },
    #[error("the node is low on disk space or inodes, and is still measuring the volume")]
    NotMeasured,
    #[error(
        "the node is low on disk space or inodes, and the claim \"{0}\" of this namespace exceeds \
         its size. Expand or delete that claim first."
    )]
    OtherClaimExceedsSize(String),
    #[error("{0} is an invalid volume type")]
    InvalidHostPathType(String),
    #[error("hostPath type check failed: {0} is not {1}")]
    WrongHostPathType(PathBuf, &'static str),
    #[error("mount failed: {0}")]
    Mount(#[source] io::Error),
    #[error("mount failed: the NFS server did not respond in time")]
    NfsTimeout,
    #[error(
        "mount failed: this node has no mount.nfs. Install nfs-common (Debian, Ubuntu) or \
         nfs-utils."
    )]
    NfsNotInstalled,
    #[error("applyFSGroup failed: {0}")]
    FsGroup(#[source] io::Error),
    #[error("failed to fetch token")]
    MissingToken,
    #[error("failed to fetch token: {0}")]
    FetchToken(#[source] api_client::Error),
    #[error("token expired and refresh failed: {0}")]
    RefreshToken(#[source] api_client::Error),
    #[error("failed to read ClusterTrustBundles: {0}")]
    FetchTrustBundles(#[source] api_client::Error),
    #[error("no ClusterTrustBundle matches {0}")]
    NoTrustBundle(String),
    #[error(
        "a clusterTrustBundle without a labelSelector matches nothing. Set `labelSelector: {{}}` \
         to select all bundles of the signer."
    )]
    NoLabelSelector,
    #[error("{0:#}")]
    FileSystem(anyhow::Error),
    #[error(transparent)]
    PodCertificate(#[from] super::pod_certificates::Error),
    #[error(transparent)]
    Csi(#[from] csi::Error),
    #[error(transparent)]
    DownwardApi(#[from] downward_api::Error),
    #[error(transparent)]
    Quantity(#[from] quantity::Error),
    #[error(transparent)]
    Runtime(#[from] kontiki_runtime::Error),
    #[error(transparent)]
    Path(#[from] PathError),
}
