//! The names that nearly every controller uses.

pub(crate) use crate::{
    Controller, Error, Plan, Stored, View, Watch, WorkKey, own_key, singleton_key,
};
