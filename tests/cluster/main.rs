//! Real control planes of real processes: killed, paused, restarted, restored. No nodes and no containers but in `chaos`.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod backups;
mod bad_input;
mod bench;
mod chaos;
mod durability;
mod encryption;
mod failover;
mod first_steps;
mod foresight;
mod full_disk;
mod kubeconfig;
mod membership;
mod oidc;
mod operations;
mod reconfigure;
mod safe_output;
mod snapshot;
mod token_file;
mod tracing;
mod watch;
