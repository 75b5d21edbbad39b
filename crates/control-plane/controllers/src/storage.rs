//! Controllers that bind, provision, attach and protect volumes.

mod claim_users;
pub(crate) mod csi;
pub(crate) mod ephemeral_volumes;
pub(crate) mod persistent_volumes;
pub(crate) mod protection;
pub(crate) mod version_migration;
