//! The settings of notifications, after parsing.

use crate::{Destination, Heartbeat};

/// Where and how notifications are sent. This type does not implement `Debug`, because its URLs
/// hold credentials.
#[derive(Clone, Default, PartialEq)]
pub struct Config {
    /// The name of the cluster in messages.
    pub cluster: String,
    pub destinations: Vec<Destination>,
    pub heartbeat: Option<Heartbeat>,
    /// Whether messages quote the end of a failed container's log.
    pub log_lines: bool,
    /// Additional CAs that are trusted for the destinations' certificates, in PEM format.
    pub ca_bundle: Option<String>,
}
