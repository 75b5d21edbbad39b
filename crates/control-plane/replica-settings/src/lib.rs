//! Validates, applies and reports the cluster settings on a control-plane replica. The settings
//! themselves are declared in `kontiki-settings`.
//!
//! Replicas apply the settings for backups, notifications, OIDC and a few others. A value passes
//! through these modules on its way from `kontiki config set` to `kontiki config list`:
//!
//! ```text
//! write ─▶ admission ─▶ ConfigMap, Secrets and approval ─▶ stored ─▶ live ─▶ describe ─▶ report
//! ```
//!
//! `recorder` has a separate job. It copies the cluster-wide keys of the replicas' config files to
//! the store, so that a restore can bring them back. `pod_network` compares a config with that
//! copy.

mod admission;
mod approval;
mod assumed;
mod describe;
mod live;
mod notify;
mod oidc;
mod pod_network;
mod recorder;
mod report;
mod scheduling;
mod stored;
mod values;

pub use self::approval::resume_backups_command;
pub use self::live::LiveSettings;
pub use self::oidc::OidcSources;
pub use self::pod_network::check_pod_network;
pub use self::recorder::{Recorder, from_snapshot, inherit};
pub use self::stored::stored_destination;
pub use self::values::{Parsed, check};
