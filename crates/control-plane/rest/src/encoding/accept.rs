//! Content negotiation by the `Accept` header.
//!
//! As upstream, clauses are tried in the order of their weight (`q`), with wildcards last among
//! equals, and the first supported one is used. Which ones are supported depends on the resource:
//! there are no Tables in protobuf, and custom resources have no protobuf at all.

use http::HeaderMap;
use http::header::ACCEPT;
use kontiki_apimachinery::protobuf;
use kontiki_base::status::{Reason, Status};
use kontiki_scheme::kind::Kind;

/// The media type of a response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Format {
    #[default]
    Json,
    Yaml,
    Protobuf,
}

impl Format {
    /// In upstream's order, which decides what a wildcard matches and how error messages list the
    /// formats.
    const ALL: [Self; 3] = [Self::Json, Self::Yaml, Self::Protobuf];

    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => protobuf::MEDIA_TYPE,
        }
    }

    /// The `Content-Type` of a watch in this format, or `None` if the format cannot be streamed.
    pub const fn stream_type(self) -> Option<&'static str> {
        match self {
            Self::Json => Some("application/json"),
            Self::Yaml => None,
            Self::Protobuf => Some("application/vnd.kubernetes.protobuf;stream=watch"),
        }
    }
}

/// Determines which formats and transformations an endpoint supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndpointType {
    /// A built-in kind, which supports protobuf.
    BuiltIn,
    /// A custom resource, which does not support protobuf.
    Custom,
    /// A review, which supports protobuf but not Tables.
    Review,
    /// A document that is never transformed: `Status`, discovery, OpenAPI, version.
    Plain,
}

impl EndpointType {
    pub fn for_type(api_version: &str, kind: &str) -> Self {
        if protobuf::supports(api_version, kind) { Self::BuiltIn } else { Self::Custom }
    }

    pub fn for_kind(kind: &Kind) -> Self {
        match kind.review() {
            Some(_) => Self::Review,
            None if kind.has_protobuf() => Self::BuiltIn,
            None => Self::Custom,
        }
    }

    fn formats(self) -> impl Iterator<Item = Format> {
        Format::ALL
            .into_iter()
            .filter(move |format| self != Self::Custom || *format != Format::Protobuf)
    }

    /// The supported media types, as a list for error messages.
    pub fn media_types(self) -> String {
        let names: Vec<&str> = self.formats().map(Format::content_type).collect();
        names.join(", ")
    }
}

/// The representation that an object is converted to before it is sent (the `as=` parameter).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Transform {
    #[default]
    Object,
    /// Rows for `kubectl get`.
    Table,
    /// `PartialObjectMetadata`.
    PartialMetadata,
    /// `PartialObjectMetadataList`.
    PartialMetadataList,
}

/// The result of content negotiation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Negotiated {
    pub format: Format,
    pub transform: Transform,
    /// The `apiVersion` to use for Table and PartialObjectMetadata.
    pub meta_version: &'static str,
}

/// One comma-separated clause of an `Accept` header.
#[derive(Debug, Default)]
pub struct Clause<'a> {
    /// `type/subtype`, as sent.
    pub media_type: &'a str,
    /// `as=`.
    pub kind: &'a str,
    /// `g=`.
    pub group: &'a str,
    /// `v=`.
    pub version: &'a str,
    /// `stream=`.
    stream: &'a str,
    /// `sv=`: a server API version. None is supported.
    server_version: &'a str,
    /// `q=`.
    weight: f32,
}

impl Clause<'_> {
    fn wildcard_count(&self) -> usize {
        self.media_type.matches('*').count()
    }
}

/// Parses the `Accept` header and sorts its clauses by preference.
pub fn clauses(headers: &HeaderMap) -> Vec<Clause<'_>> {
    let mut clauses: Vec<Clause<'_>> = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(parse_clause)
        .collect();
    clauses.sort_by(|a, b| {
        let by_weight = b.weight.total_cmp(&a.weight);
        by_weight.then_with(|| a.wildcard_count().cmp(&b.wildcard_count()))
    });
    clauses
}

fn parse_clause(text: &str) -> Clause<'_> {
    let mut parts = text.split(';').map(str::trim);
    let mut clause =
        Clause { media_type: parts.next().unwrap_or(""), weight: 1.0, ..Clause::default() };
    for (key, value) in parts.filter_map(|part| part.split_once('=')) {
        match key {
            "as" => clause.kind = value,
            "g" => clause.group = value,
            "v" => clause.version = value,
            "stream" => clause.stream = value,
            "sv" => clause.server_version = value,
            "q" => clause.weight = value.trim().parse().unwrap_or(0.0),
            _ => {}
        }
    }
    clause
}

/// Negotiates the response format for objects and lists.
pub fn negotiate(headers: &HeaderMap, endpoint: EndpointType) -> Result<Negotiated, Status> {
    let clauses = clauses(headers);
    if clauses.iter().all(|clause| clause.media_type.is_empty()) {
        return Ok(Negotiated::default());
    }
    clauses
        .iter()
        .find_map(|clause| match_clause(clause, endpoint))
        .ok_or_else(|| not_acceptable(&endpoint.media_types()))
}

/// Negotiates the format of documents such as discovery. They are never sent as protobuf: clients
/// that prefer it also read JSON.
pub fn negotiate_plain(headers: &HeaderMap) -> Result<Format, Status> {
    let format = negotiate(headers, EndpointType::Plain)?.format;
    Ok(match format {
        Format::Protobuf => Format::Json,
        other => other,
    })
}

/// Negotiates the format of error responses. Falls back to JSON, so that the client always sees the
/// reason.
pub fn negotiate_error_format(headers: &HeaderMap) -> Format {
    negotiate(headers, EndpointType::Plain).map_or(Format::Json, |negotiated| negotiated.format)
}

fn match_clause(clause: &Clause<'_>, endpoint: EndpointType) -> Option<Negotiated> {
    if !clause.server_version.is_empty() {
        return None;
    }
    let matches_type = |format: &Format| match clause.media_type {
        "*/*" | "*" | "application/*" => true,
        name => name == format.content_type(),
    };
    endpoint.formats().filter(matches_type).find_map(|format| {
        let is_stream_supported = match clause.stream {
            "" => true,
            "watch" => format.stream_type().is_some(),
            _ => false,
        };
        if !is_stream_supported {
            return None;
        }
        let transform = requested_transform(clause, endpoint, format)?;
        let meta_version = match clause.version {
            "v1beta1" => "meta.k8s.io/v1beta1",
            _ => "meta.k8s.io/v1",
        };
        Some(Negotiated { format, transform, meta_version })
    })
}

/// The transformation that a clause requests, or `None` if the endpoint or the format does not
/// support it.
fn requested_transform(
    clause: &Clause<'_>,
    endpoint: EndpointType,
    format: Format,
) -> Option<Transform> {
    if [clause.kind, clause.group, clause.version] == [""; 3] {
        return Some(Transform::Object);
    }
    if endpoint == EndpointType::Plain {
        return None;
    }
    let is_meta_group = clause.group == "meta.k8s.io"
        && match clause.version {
            "v1" => true,
            // The lists of v1beta1 have different protobuf field numbers, so protobuf is not
            // offered. Clients that request v1beta1 also accept JSON.
            "v1beta1" => format != Format::Protobuf,
            _ => false,
        };
    match clause.kind {
        "Table" if endpoint == EndpointType::Review => None,
        "Table" if is_meta_group && format != Format::Protobuf => Some(Transform::Table),
        "PartialObjectMetadata" if is_meta_group => Some(Transform::PartialMetadata),
        "PartialObjectMetadataList" if is_meta_group => Some(Transform::PartialMetadataList),
        _ => None,
    }
}

/// Upstream's 406.
pub fn not_acceptable(accepted: &str) -> Status {
    Status::new(
        Reason::NotAcceptable,
        format!("only the following media types are accepted: {accepted}"),
    )
}

/// Upstream's 406 for a watch.
pub fn stream_not_acceptable(endpoint: EndpointType) -> Status {
    let names: Vec<String> = endpoint
        .formats()
        .filter(|format| format.stream_type().is_some())
        .map(|format| format!("{};stream=watch", format.content_type()))
        .collect();
    not_acceptable(&names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROTOBUF: &str = protobuf::MEDIA_TYPE;

    fn headers(accept: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, accept.parse().unwrap());
        headers
    }

    fn negotiated(accept: &str, endpoint: EndpointType) -> Option<(Format, Transform)> {
        let result = negotiate(&headers(accept), endpoint).ok()?;
        Some((result.format, result.transform))
    }

    #[test]
    fn first_supported_clause_wins() {
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
        let partial = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
        let metadata = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,\
                        application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
        let protobuf_table = "application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io,\
                              application/json;as=Table;v=v1;g=meta.k8s.io";
        for (accept, expected) in [
            ("application/json", Some((Format::Json, Transform::Object))),
            ("*/*", Some((Format::Json, Transform::Object))),
            ("application/yaml", Some((Format::Yaml, Transform::Object))),
            (table, Some((Format::Json, Transform::Table))),
            (partial, Some((Format::Json, Transform::PartialMetadata))),
            (PROTOBUF, Some((Format::Protobuf, Transform::Object))),
            (
                "application/vnd.kubernetes.protobuf;stream=watch",
                Some((Format::Protobuf, Transform::Object)),
            ),
            (metadata, Some((Format::Protobuf, Transform::PartialMetadataList))),
            (protobuf_table, Some((Format::Json, Transform::Table))),
            (
                "application/json;q=0.5,application/vnd.kubernetes.protobuf;q=0.9",
                Some((Format::Protobuf, Transform::Object)),
            ),
            (
                "*/*,application/vnd.kubernetes.protobuf",
                Some((Format::Protobuf, Transform::Object)),
            ),
            ("application/yaml;stream=watch", None),
            ("application/json;stream=radio", None),
            ("application/json;sv=v1", None),
            ("application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io", None),
            ("application/json;as=Nonsense;v=v1;g=x, application/json", Some(Default::default())),
            ("text/html, */*;q=0.8", Some(Default::default())),
            ("application/json;stream=watch", Some(Default::default())),
            ("text/html", None),
            ("application/json;as=Table;v=v9;g=meta.k8s.io", None),
        ] {
            assert_eq!(negotiated(accept, EndpointType::BuiltIn), expected, "{accept}");
        }
        let nothing = negotiate(&HeaderMap::new(), EndpointType::BuiltIn);
        assert_eq!(nothing.unwrap(), Negotiated::default());
    }

    #[test]
    fn supported_formats_depend_on_the_endpoint() {
        assert_eq!(EndpointType::for_type("v1", "Pod"), EndpointType::BuiltIn);
        let custom = EndpointType::for_type("stable.example.com/v1", "CronTab");
        assert_eq!(custom, EndpointType::Custom);
        let rejected = negotiate(&headers(PROTOBUF), custom).unwrap_err();
        assert_eq!(
            rejected.message,
            "only the following media types are accepted: application/json, application/yaml"
        );
        let both = "application/vnd.kubernetes.protobuf,application/json";
        assert_eq!(negotiated(both, custom), Some(Default::default()));
        assert_eq!(negotiate_plain(&headers(PROTOBUF)), Ok(Format::Json));
        let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(negotiate_error_format(&headers(PROTOBUF)), Format::Protobuf);
        assert_eq!(negotiate_error_format(&headers(table)), Format::Json);
        assert_eq!(negotiate_error_format(&headers("text/html")), Format::Json);
        let rejected = negotiate(&headers("text/html"), EndpointType::BuiltIn).unwrap_err();
        assert!(
            rejected.message.ends_with("application/yaml, application/vnd.kubernetes.protobuf")
        );
        assert_eq!(
            stream_not_acceptable(EndpointType::BuiltIn).message,
            "only the following media types are accepted: application/json;stream=watch, \
             application/vnd.kubernetes.protobuf;stream=watch"
        );
    }
}
