//! Parses request URLs into routes, resources and the options of the verbs.

pub mod path;
pub mod query;
pub mod request_info;
pub mod route;
pub mod urlencoded;
