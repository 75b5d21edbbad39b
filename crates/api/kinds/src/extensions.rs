//! Kinds that extend the API: CustomResourceDefinitions and APIServices.

pub mod api_service;
pub mod custom_resource_definition;
