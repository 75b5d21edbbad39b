//! The calls of `kontiki.cluster.v1` that carry data in gRPC metadata.

use kontiki_proto::cluster as v1;
use tonic::Request;
use tonic::metadata::MetadataValue;

use crate::cluster::WatchReplicasRequest;

/// Present if `counts_session` is set.
const COUNTS_SESSION_KEY: &str = "kontiki-counts-session";

pub fn watch_request_to_v1(
    request: Request<WatchReplicasRequest>,
) -> Request<v1::WatchReplicasRequest> {
    let (mut metadata, extensions, request) = request.into_parts();
    if request.counts_session {
        metadata.insert(COUNTS_SESSION_KEY, MetadataValue::from_static("true"));
    }
    Request::from_parts(metadata, extensions, v1::WatchReplicasRequest {})
}

pub fn watch_request_from_v1(
    request: Request<v1::WatchReplicasRequest>,
) -> Request<WatchReplicasRequest> {
    let counts_session = request.metadata().contains_key(COUNTS_SESSION_KEY);
    request.map(|_| WatchReplicasRequest { counts_session })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_session_travels_beside_the_other_metadata() {
        for counts_session in [false, true] {
            let mut request = Request::new(WatchReplicasRequest { counts_session });
            request.metadata_mut().insert("authorization", MetadataValue::from_static("token"));
            let sent = watch_request_to_v1(request);
            assert_eq!(sent.metadata().contains_key("kontiki-counts-session"), counts_session);
            assert!(sent.metadata().contains_key("authorization"));
            assert_eq!(watch_request_from_v1(sent).into_inner().counts_session, counts_session);
        }
    }
}
