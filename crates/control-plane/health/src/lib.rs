//! The checks of a cluster's health. Each check is a pure function that reads the cluster's objects
//! and [`Facts`], and returns findings. A finding describes one problem, with its cause and a
//! remedy.
//!
//! Each module declares the reasons of its findings with [`kontiki_findings::reasons!`]. To add a
//! finding, declare its reason in that macro, create the finding in the check, and regenerate the
//! reference (see `reference.rs`).
//!
//! This crate does no I/O, reads no clock, and does not remember the findings of earlier runs.

mod add_ons;
mod addresses;
mod control_plane;
mod extensions;
pub mod facts;
mod floating_ips;
mod floods;
mod hold;
mod namespaces;
mod nodes;
#[cfg(test)]
mod reference;
mod sites;
mod storage;
#[cfg(test)]
mod testing;
mod workloads;

use kontiki_findings::{Reason, Report};
use kontiki_state::Snapshot;

pub use self::facts::Facts;

/// The input of all checks.
pub struct Input<'a> {
    pub snapshot: &'a Snapshot,
    pub facts: &'a Facts,
    pub now_ms: u64,
}

/// Runs all checks. The order matters: a check can blame a problem on another finding, such as a
/// dead node, only if that finding is already in the report.
pub fn check(input: &Input<'_>) -> Report {
    let input = &Input { snapshot: &nodes::in_leader_time(input), ..*input };
    let mut report = Report { checked_unix_ms: input.now_ms, ..Report::default() };
    nodes::check(input, &mut report);
    control_plane::check(input, &mut report);
    nodes::check_machines(input, &mut report);
    storage::check(input, &mut report);
    workloads::check(input, &mut report);
    extensions::check(input, &mut report);
    floods::check(input, &mut report);
    addresses::check(input, &mut report);
    floating_ips::check(input, &mut report);
    sites::check(input, &mut report);
    add_ons::check(input, &mut report);
    namespaces::check(input, &mut report);
    report
}

/// The reasons that this crate declares.
pub fn declared_reasons() -> Vec<&'static Reason> {
    [
        nodes::REASONS,
        nodes::clocks::REASONS,
        nodes::pod_ranges::REASONS,
        control_plane::REASONS,
        control_plane::settings::REASONS,
        add_ons::REASONS,
        floods::REASONS,
        namespaces::REASONS,
        storage::disks::REASONS,
        storage::volumes::REASONS,
        storage::standby_volumes::REASONS,
        storage::standbys::REASONS,
        storage::backups::REASONS,
        storage::volume_backups::REASONS,
        storage::images::REASONS,
        workloads::controllers::REASONS,
        addresses::REASONS,
        floating_ips::REASONS,
        sites::routes::REASONS,
        sites::endpoints::REASONS,
        sites::proxies::REASONS,
        sites::spread::REASONS,
        sites::https::REASONS,
    ]
    .concat()
}
