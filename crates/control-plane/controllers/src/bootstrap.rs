//! Controllers that create the built-in objects of a cluster and register the APIs that it serves.

pub(crate) mod api_services;
pub(crate) mod built_in_classes;
pub(crate) mod cluster_dns;
pub(crate) mod custom_resource_definitions;
pub(crate) mod flow_control;
pub(crate) mod kubernetes_service;
pub(crate) mod system_namespaces;
