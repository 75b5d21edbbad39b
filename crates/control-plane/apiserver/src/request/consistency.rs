//! The meaning of `resourceVersion` and `resourceVersionMatch` for reads.

use kontiki_base::status::Status;
use kontiki_state::Revision;

/// How recent the data of a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadConsistency {
    /// No version: a linearizable read.
    Linearizable,
    /// `0`: whatever this replica has.
    Any,
    /// This revision or a later one.
    AtLeast(Revision),
}

impl ReadConsistency {
    pub(crate) fn parse(text: Option<&str>) -> Result<Self, Status> {
        match text {
            None | Some("") => Ok(Self::Linearizable),
            Some("0") => Ok(Self::Any),
            Some(text) => parse(text).map(Self::AtLeast),
        }
    }
}

/// Parses a `resourceVersion`.
pub(crate) fn parse(text: &str) -> Result<Revision, Status> {
    text.parse().map_err(|_| {
        Status::bad_request(format!(
            "invalid resource version: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })
}
