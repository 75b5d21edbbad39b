//! Why a container cannot be configured. The texts appear in events and in
//! `CreateContainerConfigError` statuses.

use std::io;
use std::path::PathBuf;

use kontiki_agent_core::files::PathError;
use kontiki_agent_core::pod::{downward_api, options};
use kontiki_agent_volumes::sub_path;
use kontiki_apimachinery::quantity;

use super::env::file::SyntaxError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} \"{1}\" not found")]
    NotFound(&'static str, String),
    #[error("couldn't find key {key} in {object}")]
    MissingKey { key: String, object: String },
    #[error("couldn't read environment file {0:?}: {1}")]
    ReadEnvFile(String, #[source] io::Error),
    #[error("environment file {0:?}: {1}")]
    ParseEnvFile(String, #[source] SyntaxError),
    #[error("the value of the environment variable {0:?} contains a NUL byte")]
    NulInVariable(String),
    #[error(
        "the environment variable {0:?} exceeds the kernel's limit of {1} bytes. Put the value \
         into a file."
    )]
    VariableTooLong(String, usize),
    #[error(transparent)]
    Expansion(#[from] kontiki_agent_core::expansion::Error),
    #[error("the container's fileKeyRefs read more than {0} bytes together. Use smaller files.")]
    EnvFilesTooLarge(usize),
    #[error("a subPathExpr expands to more than {0} bytes")]
    SubPathTooLong(usize),
    #[error("missing value for {0}")]
    MissingSubPathVariables(String),
    #[error("volume {0:?} cannot be mounted at the container's root directory")]
    MountAtRoot(String),
    #[error("cannot create the mount point {0:?} in its enclosing volume: {1}")]
    MountPoint(PathBuf, #[source] io::Error),
    #[error("no volume {0:?} in the pod")]
    UnknownVolume(String),
    #[error("volume {0} has volumeMode Block, but is specified in volumeMounts")]
    BlockVolumeMounted(String),
    #[error("volume {0} has volumeMode Filesystem, but is specified in volumeDevices")]
    NotABlockVolume(String),
    #[error(
        "failed to resolve recursive read-only mode: volume {0:?} requested recursive read-only mode, \
         but it is not supported by the runtime"
    )]
    RecursiveReadOnly(String),
    #[error("container's runAsUser breaks non-root policy {container}")]
    RootUser { container: String },
    #[error("container has runAsNonRoot and image will run as root {container}")]
    RootImage { container: String },
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({user}), \
         cannot verify user is non-root {container}"
    )]
    NonNumericUser { user: String, container: String },
    #[error(
        "container has runAsNonRoot and image has invalid user ({user}), \
         a user ID must be at most 2147483647 {container}"
    )]
    InvalidUser { user: String, container: String },
    #[error(
        "the AppArmor profile {0:?} does not restrict the container. Use the type Unconfined \
         instead of Localhost."
    )]
    UnconfinedAppArmor(String),
    #[error("cannot load seccomp profile {0:?}: {1}")]
    Seccomp(PathBuf, #[source] io::Error),
    #[error(transparent)]
    Options(#[from] options::Error),
    #[error(transparent)]
    DownwardApi(#[from] downward_api::Error),
    #[error(transparent)]
    Quantity(#[from] quantity::Error),
    #[error(transparent)]
    SubPath(#[from] sub_path::Error),
    #[error(transparent)]
    Path(#[from] PathError),
}
