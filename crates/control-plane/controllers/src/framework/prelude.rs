//! The names that most controllers use.

pub(crate) use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
pub(crate) use kontiki_apimachinery::meta::annotation;
pub(crate) use kontiki_apimachinery::time::unix_ms;
pub(crate) use kontiki_state::Object;

pub(crate) use super::plan::{CreateReport, Plan, array_mut, to_value};
pub(crate) use super::view::{Stored, View, controller_of, created_ms, typed};
pub(crate) use crate::{
    Controller, Error, PartialPod, Watch, WorkKey, namespace_is_active, own_key, singleton_key,
    watches,
};
