//! Generates the paths and schemas of an OpenAPI document, from one source at a time. A source is a
//! set of kinds, or the document of an aggregated API server.

use std::collections::HashSet;
use std::sync::Arc;

use kontiki_apiserver::extensions::aggregation::OpenApiDocument;
use kontiki_kinds::openapi;
use kontiki_scheme::kind::Kind;
use serde_json::{Map, Value};

use super::document::Chunks;

/// A path or a schema, with its name.
pub type Member = (String, Value);

pub enum Source {
    Kinds(Vec<Kind>),
    Aggregated(Arc<OpenApiDocument>),
}

impl Source {
    /// Splits kinds into sources. Each custom kind is a separate source. The built-in kinds of a
    /// group version form one source, because they share most of their schemas.
    pub fn from_kinds(kinds: &[Kind]) -> impl Iterator<Item = Self> {
        let are_together =
            |a: &Kind, b: &Kind| b.definition().is_none() && a.api_version() == b.api_version();
        kinds.chunk_by(are_together).map(|kinds| Self::Kinds(kinds.to_vec()))
    }

    /// Returns the API paths of this source. From an aggregated API server, only the paths of its
    /// own group version are used.
    pub fn paths(&self) -> Map<String, Value> {
        match self {
            Self::Kinds(kinds) => openapi::paths(kinds),
            Self::Aggregated(spec) => {
                let prefix = format!("/apis/{}/{}/", spec.group, spec.version);
                let mut paths = section(spec, "/paths");
                paths.retain(|path, _| path.starts_with(&prefix));
                paths
            }
        }
    }

    pub fn schemas(&self) -> Map<String, Value> {
        match self {
            Self::Kinds(kinds) => openapi::schemas(kinds),
            Self::Aggregated(spec) => section(spec, "/components/schemas"),
        }
    }
}

fn section(spec: &OpenApiDocument, pointer: &str) -> Map<String, Value> {
    let mut document: Value = serde_json::from_slice(&spec.json).unwrap_or_else(|error| {
        tracing::warn!(group = %spec.group, %error, "skipping a malformed OpenAPI document");
        Value::Null
    });
    let section = document.pointer_mut(pointer).and_then(Value::as_object_mut);
    section.map(std::mem::take).unwrap_or_default()
}

/// Yields the paths or the schemas of each source, depending on `select`. A name that an earlier
/// source has already provided is skipped.
pub fn members(
    sources: &Arc<[Source]>,
    select: fn(&Source) -> Map<String, Value>,
) -> impl Iterator<Item = Vec<Member>> + Send + use<> {
    let sources = Arc::clone(sources);
    let mut seen = HashSet::new();
    (0..sources.len()).map(move |idx| {
        select(&sources[idx]).into_iter().filter(|(name, _)| seen.insert(name.clone())).collect()
    })
}

/// Generates a JSON object of all members, with the text `before` in front of it and the text
/// `after` behind it.
pub fn json_object(
    before: &str,
    members: impl Iterator<Item = Vec<Member>> + Send + 'static,
    after: &str,
) -> Chunks {
    let mut separator = "";
    let chunks = members.map(move |members| {
        let mut chunk = String::new();
        for (name, value) in members {
            let name = Value::from(name).to_string();
            chunk.extend([separator, &name, ":", &value.to_string()]);
            separator = ",";
        }
        chunk
    });
    let texts = [format!("{before}{{")].into_iter().chain(chunks).chain([format!("}}{after}")]);
    Box::new(texts.map(String::into_bytes))
}
