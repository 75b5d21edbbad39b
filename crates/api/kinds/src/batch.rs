//! Kinds of the API group `batch`.

pub mod cron;
pub mod cron_job;
pub mod job;
