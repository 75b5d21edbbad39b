//! Kinds of the API group `flowcontrol.apiserver.k8s.io`.

pub mod bootstrap;
pub mod flow_schema;
pub mod priority_level_configuration;
