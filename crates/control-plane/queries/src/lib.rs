//! Queries of a snapshot that the API server, the dispatcher and the controllers share: the objects
//! that a label selector selects, the evaluation and the problems of Ingresses and Gateway API
//! objects, the cluster-wide settings, and the add-ons that compete with a built-in component.
//!
//! This crate does no writes and no I/O, and does not read the clock.

pub mod certificates;
mod competition;
mod gateway_addresses;
mod gateway_index;
mod gateway_resolver;
mod host_index;
mod ingress_index;
mod inputs;
mod neighbours;
mod node_ports;
mod resolver;
mod route_object;
mod route_problems;
pub mod selector;
mod selector_index;
mod settings;
#[cfg(test)]
mod tests;

pub use competition::{Competition, competition, may_compete, proxy_port_remedy};
pub use gateway_addresses::gateway_addresses;
pub use gateway_index::{GatewayIndex, IndexedRoute, evaluate_gateways, parent_object_key};
pub use host_index::{HostConflict, HostIndex};
pub use ingress_index::IngressIndex;
pub use neighbours::{NeighbourVerdict, NeighbourVerdicts};
pub use node_ports::{MACHINE_PORTS, gateway_node_ports, is_load_balancer};
pub use resolver::SnapshotResolver;
pub use route_problems::{route_excess, route_problems, route_warnings};
pub use selector_index::{SelectorIndex, select};
pub use settings::{
    POOL_ADDRESSES_FIELD, cluster_settings, cluster_settings_key, is_cluster_settings,
    is_pool_addresses, pool_addresses_key, reserved_hosts,
};
