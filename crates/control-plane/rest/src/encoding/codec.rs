//! Decodes request bodies into JSON trees.
//!
//! All decoders limit the nesting depth, because they are recursive, and the size that a few bytes
//! can expand to (through YAML aliases or packed lists).

mod yaml;

use http::HeaderMap;
use http::header::CONTENT_TYPE;
use kontiki_apimachinery::protobuf;
use kontiki_apiserver::Body;
use kontiki_base::status::{Reason, Status};
use serde_json::Value;

use crate::encoding::accept::EndpointType;

/// The media type of a request body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFormat {
    /// Also the default without a `Content-Type`.
    Json,
    Yaml,
    Protobuf,
}

/// The type that a body should have. It is assumed if the body does not declare one.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedType<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
}

impl ExpectedType<'_> {
    pub const DELETE_OPTIONS: Self = Self { api_version: "meta.k8s.io/v1", kind: "DeleteOptions" };

    /// The supported media types, as a list for error messages.
    fn accepted(self) -> String {
        EndpointType::for_type(self.api_version, self.kind).media_types()
    }
}

impl BodyFormat {
    /// Parses `Content-Type`. Fails with 415 if the expected type cannot be decoded from it.
    pub fn from_headers(headers: &HeaderMap, expected: ExpectedType<'_>) -> Result<Self, Status> {
        match media_type(headers) {
            "" | "application/json" | "*/*" => Ok(Self::Json),
            "application/yaml" => Ok(Self::Yaml),
            protobuf::MEDIA_TYPE if protobuf::supports(expected.api_version, expected.kind) => {
                Ok(Self::Protobuf)
            }
            _ => Err(unsupported_media_type(&expected.accepted())),
        }
    }

    /// Decodes a body. Fails with 400 if it is malformed.
    pub fn decode(self, bytes: &[u8], expected: ExpectedType<'_>) -> Result<Body, Status> {
        match self {
            Self::Protobuf => protobuf::decode(bytes, (expected.api_version, expected.kind))
                .map(Body::from)
                .map_err(|error| protobuf_decode_error(&error, expected.kind, bytes)),
            Self::Json => Body::from_json(bytes),
            // JSON is valid YAML, and clients send it as such (server-side apply). The JSON decoder
            // is faster.
            Self::Yaml if bytes.trim_ascii_start().starts_with(b"{") => {
                match Body::from_json(bytes) {
                    Ok(body) if body.duplicates.is_empty() => Ok(body),
                    // The YAML decoder reports duplicate keys in its own format, if it accepts
                    // them.
                    json => yaml::read(bytes).or_else(|yaml_error| json.map_err(|_| yaml_error)),
                }
            }
            Self::Yaml => yaml::read(bytes),
        }
    }
}

/// The `type/subtype` of `Content-Type` as sent, or an empty string without that header.
pub fn media_type(headers: &HeaderMap) -> &str {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    value.split(';').next().unwrap_or("").trim()
}

/// Whether `Content-Type` is `application/grpc` or one of its subtypes.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Upstream's 415.
pub fn unsupported_media_type(accepted: &str) -> Status {
    let message = format!(
        "the body of the request was in an unknown format - accepted media types include: {accepted}"
    );
    Status::new(Reason::UnsupportedMediaType, message)
}

/// Upstream's error for malformed protobuf. It names the object's type if that was decoded, and
/// quotes the first bytes otherwise.
fn protobuf_decode_error(error: &protobuf::Error, expected: &str, bytes: &[u8]) -> Status {
    const QUOTED_BYTES: usize = 30;
    Status::bad_request(match &error.type_meta {
        Some((api_version, kind)) => {
            let version = api_version.rsplit('/').next().unwrap_or_default();
            format!("{kind} in version \"{version}\" cannot be handled as a {expected}: {error}")
        }
        None => {
            let quoted = match (bytes.len(), hex::encode(&bytes[..bytes.len().min(QUOTED_BYTES)])) {
                (0, _) => "<empty>".to_owned(),
                (n_bytes, quoted) if n_bytes > QUOTED_BYTES => format!("{quoted} ..."),
                (_, quoted) => quoted,
            };
            format!(
                "the object provided is unrecognized (must be of type {expected}): {error} ({quoted})"
            )
        }
    })
}

pub fn to_yaml(value: &Value) -> Result<Vec<u8>, Status> {
    serde_saphyr::to_string(value)
        .map(String::into_bytes)
        .map_err(|error| Status::internal(format!("failed to encode YAML: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: ExpectedType<'_> = ExpectedType { api_version: "v1", kind: "Pod" };

    fn rejected(bytes: &[u8], format: BodyFormat) -> bool {
        matches!(format.decode(bytes, POD), Err(status) if status.reason == Reason::BadRequest)
    }

    #[test]
    fn deeply_nested_bodies_are_rejected() {
        let deep = "[".repeat(100_000);
        assert!(rejected(deep.as_bytes(), BodyFormat::Json));
        assert!(rejected(deep.as_bytes(), BodyFormat::Yaml));
        assert!(rejected("- ".repeat(100_000).as_bytes(), BodyFormat::Yaml));
        assert!(rejected("{\"a\":".repeat(100_000).as_bytes(), BodyFormat::Yaml));
    }

    #[test]
    fn content_type_selects_the_format() {
        let format_of = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, text.parse().unwrap());
            BodyFormat::from_headers(&headers, POD).map_err(|status| status.message)
        };
        assert_eq!(format_of("application/json; charset=utf-8"), Ok(BodyFormat::Json));
        assert_eq!(format_of("application/yaml"), Ok(BodyFormat::Yaml));
        assert_eq!(format_of(protobuf::MEDIA_TYPE), Ok(BodyFormat::Protobuf));
        let rejected = format_of("text/plain").unwrap_err();
        assert!(rejected.ends_with(
            "accepted media types include: application/json, application/yaml, \
             application/vnd.kubernetes.protobuf"
        ));
        let custom = ExpectedType { api_version: "stable.example.com/v1", kind: "CronTab" };
        let mut headers = HeaderMap::new();
        assert_eq!(BodyFormat::from_headers(&headers, custom), Ok(BodyFormat::Json));
        headers.insert(CONTENT_TYPE, protobuf::MEDIA_TYPE.parse().unwrap());
        let rejected = BodyFormat::from_headers(&headers, custom).unwrap_err();
        assert!(rejected.message.ends_with("application/json, application/yaml"));
    }

    #[test]
    fn protobuf_decode_errors_match_upstream() {
        let message = |bytes: &[u8]| BodyFormat::Protobuf.decode(bytes, POD).unwrap_err().message;
        assert_eq!(
            message(b"{\"kind\":\"Pod\"}"),
            "the object provided is unrecognized (must be of type Pod): provided data does not appear to be a \
             protobuf message, expected prefix [107 56 115 0] (7b226b696e64223a22506f64227d)"
        );
        assert_eq!(
            message(b""),
            "the object provided is unrecognized (must be of type Pod): empty data (<empty>)"
        );
        assert_eq!(
            message(b"k8s\0\x12\x02\x0a\x05"),
            "Pod in version \"v1\" cannot be handled as a Pod: unexpected EOF"
        );
    }
}
