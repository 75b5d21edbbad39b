//! Keeps the releases of projects and their locks, and ends a release whose command has
//! disappeared. `docs/design/releases.md` gives the reasons for the design.
//!
//! Each project is one internal record (`project`). The objects of a release may contain passwords,
//! so they are stored separately, in a Secret (`contents`). Any replica serves the requests of
//! commands (`requests`), and the leader watches the locks (`supervisor`).

mod contents;
mod project;
mod records;
mod requests;
mod supervisor;
#[cfg(test)]
mod tests;

pub use self::requests::serve;
pub use self::supervisor::{Resume, Takeover, supervise};
