//! `/version`: the Kubernetes release whose API is served, with Kontiki's version as build
//! metadata.

use http::{HeaderMap, StatusCode};
use kontiki_apimachinery::version::{MINOR, VERSION};
use kontiki_base::status::Status;
use serde_json::json;

use crate::encoding::accept;
use crate::encoding::respond::{self, Encoding, Response};
use crate::routing::query::Query;

/// Version control information about this binary.
#[derive(Debug, Clone, Copy, Default)]
pub struct BuildInfo {
    /// The commit hash, or empty if the binary was built outside of a repository.
    pub commit: &'static str,
    /// `clean`, `dirty`, or empty if unknown.
    pub tree_state: &'static str,
    /// The commit time in RFC 3339. Unlike the build time, it keeps builds reproducible.
    pub date: &'static str,
}

pub fn serve(
    build: BuildInfo,
    cluster_id: &str,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Response, Status> {
    let encoding = Encoding::new(headers, accept::negotiate_plain(headers)?, query.pretty());
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let date = match build.date {
        "" => "1970-01-01T00:00:00Z",
        date => date,
    };
    let mut version = json!({
        "major": "1",
        "minor": MINOR,
        "emulationMajor": "1",
        "emulationMinor": MINOR,
        "gitVersion": format!("{VERSION}+kontiki.{}", env!("CARGO_PKG_VERSION")),
        "gitCommit": build.commit,
        "gitTreeState": build.tree_state,
        "buildDate": date,
        "goVersion": "",
        "compiler": "rustc",
        "platform": format!("{}/{architecture}", std::env::consts::OS),
    });
    // The ID is only sent on request, because some generated clients reject unknown fields.
    if query.flag("clusterId") {
        version["clusterId"] = cluster_id.into();
    }
    Ok(respond::value(StatusCode::OK, &version, encoding))
}
