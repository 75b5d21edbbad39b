//! The agent's session in `kontiki.node.v1`. `feed.proto` describes how it carries the feed.
//!
//! Agents use [`request_to_v1`] and [`response_from_v1`], and replicas the other two functions.
//! No function copies or decodes the feed's content.

use kontiki_proto::node::session_request::Message as V1Request;
use kontiki_proto::node::session_response::Message as V1Response;
use kontiki_proto::node::{self as v1, AssignmentChange, FeedPosition};
use serde_json::Value;

use crate::node::change::Content;
use crate::node::session_request::Message as Request;
use crate::node::session_response::Message as Response;
use crate::node::{
    Assignment, Change, FeedRequest, Hello, PolicyPatch, SessionRequest, SessionResponse,
};

/// The annotation of the Node in a Hello that holds the `FeedRequest`.
const FEED_ANNOTATION: &str = "kontiki.io/feed";
/// The annotation's value begins with this number.
const FEED_VERSION: &str = "1";
/// The annotation's value ends with this if the agent reads compressed updates.
const COMPRESSION_SUFFIX: &str = ":lz4";
const UPDATE_RESOURCE: &str = "feed";
const COMPRESSED_UPDATE_RESOURCE: &str = "lz4.feed";
const PATCH_RESOURCE: &str = "patches.feed";

pub fn request_to_v1(request: SessionRequest) -> v1::SessionRequest {
    let message = request.message.and_then(|message| match message {
        Request::Hello(hello) => Some(V1Request::Hello(hello_to_v1(hello))),
        Request::Heartbeat(heartbeat) => Some(V1Request::Heartbeat(heartbeat)),
        Request::Statuses(batch) => Some(V1Request::Statuses(batch)),
        // Replicas ignore an empty request.
        Request::Neighbours(_) => None,
    });
    v1::SessionRequest { message }
}

pub fn request_from_v1(request: v1::SessionRequest) -> SessionRequest {
    let message = request.message.and_then(|message| match message {
        V1Request::Hello(hello) => Some(Request::Hello(hello_from_v1(hello))),
        V1Request::Heartbeat(heartbeat) => Some(Request::Heartbeat(heartbeat)),
        V1Request::Statuses(batch) => Some(Request::Statuses(batch)),
        // These acknowledgements add nothing to TCP's.
        V1Request::Ack(_) => None,
    });
    SessionRequest { message }
}

pub fn response_to_v1(response: SessionResponse) -> v1::SessionResponse {
    let message = response.message.map(|message| match message {
        Response::Welcome(welcome) => V1Response::Welcome(welcome),
        Response::Assignment(Assignment { sequence, complete, changes, more }) => {
            let changes = changes.into_iter().filter_map(change_to_v1).collect();
            V1Response::Assignment(v1::Assignment { sequence, complete, changes, more })
        }
        Response::OpenTunnel(open) => V1Response::OpenTunnel(open),
        Response::HeartbeatPeriod(period) => V1Response::HeartbeatPeriod(period),
        Response::Redirect(redirect) => V1Response::Redirect(redirect),
        Response::StatusAck(ack) => V1Response::StatusAck(ack),
    });
    v1::SessionResponse { message }
}

pub fn response_from_v1(response: v1::SessionResponse) -> SessionResponse {
    let message = response.message.map(|message| match message {
        V1Response::Welcome(welcome) => Response::Welcome(welcome),
        V1Response::Assignment(v1::Assignment { sequence, complete, changes, more }) => {
            let changes = changes.into_iter().map(change_from_v1).collect();
            Response::Assignment(Assignment { sequence, complete, changes, more })
        }
        V1Response::OpenTunnel(open) => Response::OpenTunnel(open),
        V1Response::HeartbeatPeriod(period) => Response::HeartbeatPeriod(period),
        V1Response::Redirect(redirect) => Response::Redirect(redirect),
        V1Response::StatusAck(ack) => Response::StatusAck(ack),
    });
    SessionResponse { message }
}

fn hello_to_v1(hello: Hello) -> v1::Hello {
    let annotated = hello.feed.and_then(|feed| annotate(&hello.node_json, feed));
    v1::Hello {
        node_name: hello.node_name,
        boot_id: hello.boot_id,
        node_json: annotated.map_or(hello.node_json, Into::into),
        running_pod_uids: hello.running_pod_uids,
        agent_version: hello.agent_version,
        serves_ingress: hello.serves_ingress,
        without_network: hello.without_network,
    }
}

/// The annotation stays in the JSON. A replica does not store it.
fn hello_from_v1(hello: v1::Hello) -> Hello {
    Hello {
        feed: read_annotation(&hello.node_json),
        node_name: hello.node_name,
        boot_id: hello.boot_id,
        node_json: hello.node_json,
        running_pod_uids: hello.running_pod_uids,
        agent_version: hello.agent_version,
        serves_ingress: hello.serves_ingress,
        without_network: hello.without_network,
        registration: None,
        digests: None,
    }
}

/// The Node with the request in its annotation; `None` if the JSON is not a valid Node.
fn annotate(node_json: &[u8], request: FeedRequest) -> Option<String> {
    let mut node: Value = serde_json::from_slice(node_json).ok()?;
    let parents = [&node, &node["metadata"], &node["metadata"]["annotations"]];
    if !parents.iter().all(|it| it.is_object() || it.is_null()) {
        return None;
    }
    let suffix = if request.accepts_compression { COMPRESSION_SUFFIX } else { "" };
    let text = match request.position {
        Some(FeedPosition { epoch, revision }) => {
            format!("{FEED_VERSION}:{epoch}:{revision}{suffix}")
        }
        None => format!("{FEED_VERSION}{suffix}"),
    };
    node["metadata"]["annotations"][FEED_ANNOTATION] = text.into();
    Some(node.to_string())
}

/// `None` if the agent does not ask for this version of the feed.
fn read_annotation(node_json: &[u8]) -> Option<FeedRequest> {
    let node: Value = serde_json::from_slice(node_json).ok()?;
    let text = node["metadata"]["annotations"][FEED_ANNOTATION].as_str()?;
    let mut parts = text.split(':');
    if parts.next() != Some(FEED_VERSION) {
        return None;
    }
    let mut number = || parts.next()?.parse::<u64>().ok();
    let position = number().zip(number());
    Some(FeedRequest {
        position: position.map(|(epoch, revision)| FeedPosition { epoch, revision }),
        accepts_compression: text.ends_with(COMPRESSION_SUFFIX),
    })
}

fn change_to_v1(change: Change) -> Option<AssignmentChange> {
    let carrying = |resource: &str, object_json| AssignmentChange {
        resource: resource.to_owned(),
        object_json,
        ..AssignmentChange::default()
    };
    Some(match change.content? {
        Content::Object(object) => object,
        Content::FeedUpdate(update) => carrying(UPDATE_RESOURCE, update),
        Content::CompressedFeedUpdate(update) => carrying(COMPRESSED_UPDATE_RESOURCE, update),
        Content::PolicyPatch(PolicyPatch { namespace, name, uid, revision, patch }) => {
            AssignmentChange { namespace, name, uid, revision, ..carrying(PATCH_RESOURCE, patch) }
        }
        // A Hello of the first version has no digests, so its session never gets these.
        Content::RouteUpdate(_) | Content::KeptRoutes(_) | Content::KeptObject(_) => return None,
    })
}

fn change_from_v1(change: AssignmentChange) -> Change {
    let content = match change.resource.as_str() {
        UPDATE_RESOURCE => Content::FeedUpdate(change.object_json),
        COMPRESSED_UPDATE_RESOURCE => Content::CompressedFeedUpdate(change.object_json),
        PATCH_RESOURCE => Content::PolicyPatch(PolicyPatch {
            namespace: change.namespace,
            name: change.name,
            uid: change.uid,
            revision: change.revision,
            patch: change.object_json,
        }),
        _ => Content::Object(change),
    };
    content.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotated(text: &str) -> String {
        format!(r#"{{"metadata":{{"annotations":{{"kontiki.io/feed":"{text}"}}}}}}"#)
    }

    #[test]
    fn feed_request_travels_in_an_annotation() {
        let resumed = Some(FeedPosition { epoch: u64::MAX, revision: 7 });
        for (position, accepts_compression, text) in [
            (None, true, "1:lz4"),
            (None, false, "1"),
            (resumed, true, "1:18446744073709551615:7:lz4"),
            (resumed, false, "1:18446744073709551615:7"),
        ] {
            let hello = Hello {
                node_name: "n1".into(),
                boot_id: "boot".into(),
                node_json: "{}".into(),
                running_pod_uids: vec!["uid".into()],
                agent_version: "0.3.0".into(),
                serves_ingress: true,
                without_network: false,
                feed: Some(FeedRequest { position, accepts_compression }),
                registration: None,
                digests: None,
            };
            let sent = hello_to_v1(hello.clone());
            assert_eq!(sent.node_json, annotated(text));
            assert_eq!(hello_from_v1(sent), Hello { node_json: annotated(text).into(), ..hello });
        }
    }

    #[test]
    fn missing_annotation_unknown_version_and_invalid_node_are_no_request() {
        assert_eq!(read_annotation(annotated("2:1:1").as_bytes()), None);
        let feed = Some(FeedRequest::default());
        for (json, feed) in [("{}", None), ("", feed), ("[]", feed), (r#"{"metadata": 1}"#, feed)] {
            let sent = hello_to_v1(Hello { node_json: json.into(), feed, ..Hello::default() });
            assert_eq!(sent.node_json, json);
            assert_eq!(hello_from_v1(sent).feed, None);
        }
    }

    #[test]
    fn requests_keep_their_content_if_both_versions_have_them() {
        let batch = v1::StatusBatch { events_json: vec!["{}".into()], ..Default::default() };
        for message in [
            Request::Hello(Hello { without_network: true, ..Hello::default() }),
            Request::Heartbeat(v1::Heartbeat { sequence: 3 }),
            Request::Statuses(batch),
        ] {
            let request = SessionRequest { message: Some(message) };
            assert_eq!(request_from_v1(request_to_v1(request.clone())), request);
        }
        let report = Some(Request::Neighbours(crate::node::NeighbourReport::default()));
        assert_eq!(request_to_v1(SessionRequest { message: report }).message, None);
        let ack = Some(V1Request::Ack(v1::AssignmentAck { sequence: 1 }));
        assert_eq!(request_from_v1(v1::SessionRequest { message: ack }).message, None);
    }

    #[test]
    fn feed_travels_under_reserved_resources_without_a_copy() {
        let object = |resource: &str| AssignmentChange {
            resource: resource.to_owned(),
            namespace: "default".into(),
            name: "web".into(),
            uid: "uid".into(),
            revision: 9,
            object_json: "content".into(),
        };
        let content = object("").object_json;
        let unnamed = |resource: &str| AssignmentChange {
            resource: resource.to_owned(),
            object_json: content.clone(),
            ..AssignmentChange::default()
        };
        let patch = PolicyPatch {
            namespace: "default".into(),
            name: "web".into(),
            uid: "uid".into(),
            revision: 9,
            patch: content.clone(),
        };
        let changes = [
            Content::FeedUpdate(content.clone()),
            Content::CompressedFeedUpdate(content.clone()),
            Content::PolicyPatch(patch),
            Content::Object(object("pods")),
        ];
        let changes = changes.map(Change::from).to_vec();
        let assignment = Assignment { sequence: 2, complete: true, changes, more: false };
        let response = SessionResponse { message: Some(Response::Assignment(assignment)) };

        let sent = response_to_v1(response.clone());
        let Some(V1Response::Assignment(assignment)) = &sent.message else {
            panic!("not an assignment: {sent:?}")
        };
        let changes =
            vec![unnamed("feed"), unnamed("lz4.feed"), object("patches.feed"), object("pods")];
        assert_eq!(
            *assignment,
            v1::Assignment { sequence: 2, complete: true, changes, more: false }
        );
        assert_eq!(assignment.changes[0].object_json.as_ptr(), content.as_ptr());
        assert_eq!(response_from_v1(sent), response);
    }
}
