//! Tests of the scheduler's decisions, through its public interface.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

mod declared_features;
mod devices;
mod differential;
mod json_object;
mod placement;
mod pod_updates;
mod priorities;
mod stored_pods;
mod volumes;
