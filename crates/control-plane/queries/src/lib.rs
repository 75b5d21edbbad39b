//! Queries of a snapshot that the API server, the dispatcher and the controllers share: the objects
//! that a label selector selects, the references and problems of Ingresses and Gateway API objects,
//! and the cluster-wide settings.
//!
//! Not here: writes, I/O, a clock.

mod neighbours;
mod resolver;
mod route_problems;
pub mod selector;
mod selector_index;
mod settings;

pub use neighbours::{NeighbourVerdict, NeighbourVerdicts};
pub use resolver::SnapshotResolver;
pub use route_problems::{route_excess, route_problems, route_warnings};
pub use selector_index::{SelectorIndex, select};
pub use settings::{cluster_settings, is_cluster_settings};
