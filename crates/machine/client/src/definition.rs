//! The parts of a CustomResourceDefinition that describe its kind. Unlike the type in
//! `k8s-openapi`, this type leaves out the schemas, which can take megabytes and are slow to
//! decode.

use anyhow::{Context as _, Result};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceConversion, CustomResourceDefinitionNames,
};
use serde::Deserialize;
use serde_json::Value;

/// The spec of a CustomResourceDefinition.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Definition {
    pub group: String,
    pub names: CustomResourceDefinitionNames,
    /// `Namespaced` or `Cluster`.
    pub scope: String,
    pub versions: Vec<Version>,
    pub conversion: Option<CustomResourceConversion>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Version {
    pub name: String,
    pub served: bool,
    pub storage: bool,
}

impl Definition {
    /// Decodes the `spec` field of a CustomResourceDefinition.
    pub fn of(object: &Value) -> Result<Self> {
        kontiki_base::json::from_value(&object["spec"]).context("invalid CustomResourceDefinition")
    }
}
