//! Converts feeds, the event streams from replicas to gateways, to and from protobuf messages.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_apiserver::watch::feed::{FeedChunk, Start};
use kontiki_base::resources::ResourceId;
use kontiki_base::status::Status;
use kontiki_proto::api as proto;
use kontiki_proto::api::feed_event::Type;
use kontiki_proto::api::feed_request::Start as ProtoStart;
use kontiki_state::{Event, EventKind, Header, Key, Object};

pub fn decode_start(request: &proto::FeedRequest) -> Result<Start, Status> {
    match request.start() {
        ProtoStart::Oldest => Ok(Start::Oldest),
        ProtoStart::After => Ok(Start::After(request.revision)),
        ProtoStart::Present => Ok(Start::CurrentState),
        ProtoStart::Unspecified => Err(Status::bad_request("start: Required value")),
    }
}

/// The inverse of `decode_start`: the `start` and `revision` fields of a request.
pub fn encode_start(start: Start) -> (ProtoStart, u64) {
    match start {
        Start::Oldest => (ProtoStart::Oldest, 0),
        Start::After(revision) => (ProtoStart::After, revision),
        Start::CurrentState => (ProtoStart::Present, 0),
    }
}

pub fn encode_chunk(chunk: FeedChunk) -> proto::FeedResponse {
    proto::FeedResponse {
        floor: 0,
        objects: chunk.objects.iter().map(|object| encode_object(object)).collect(),
        events: chunk.events.iter().map(encode_event).collect(),
        revision: chunk.revision,
    }
}

fn encode_event(event: &Event) -> proto::FeedEvent {
    let kind = match event.kind {
        EventKind::Added => Type::Added,
        EventKind::Modified => Type::Modified,
        EventKind::Deleted => Type::Deleted,
    };
    proto::FeedEvent {
        r#type: kind.into(),
        object: Some(encode_object(&event.object)),
        previous: event.previous.as_deref().map(encode_object),
    }
}

fn encode_object(object: &Object) -> proto::FeedObject {
    let labels = object.header.labels.iter();
    let fields = object.header.fields.iter();
    proto::FeedObject {
        namespace: object.key.namespace.to_string(),
        name: object.key.name.to_string(),
        uid: object.header.uid.to_string(),
        revision: object.revision,
        created_revision: object.created,
        labels: labels.map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        fields: fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        json: object.bytes(),
    }
}

pub fn decode_chunk(
    resource: &ResourceId,
    response: proto::FeedResponse,
) -> Result<FeedChunk, Status> {
    let objects = response.objects.into_iter();
    let events = response.events.into_iter();
    Ok(FeedChunk {
        objects: objects.map(|message| object(resource, message)).collect::<Result<_, _>>()?,
        events: events.map(|message| event(resource, message)).collect::<Result<_, _>>()?,
        revision: response.revision,
    })
}

fn event(resource: &ResourceId, message: proto::FeedEvent) -> Result<Event, Status> {
    let kind = match message.r#type() {
        Type::Added => EventKind::Added,
        Type::Modified => EventKind::Modified,
        Type::Deleted => EventKind::Deleted,
        Type::Unspecified => return Err(malformed("an event without a type")),
    };
    let missing = || malformed("an event without an object");
    let object = object(resource, message.object.ok_or_else(missing)?)?;
    let previous = message.previous.map(|message| self::object(resource, message));
    Ok(Event { revision: object.revision, kind, object, previous: previous.transpose()? })
}

fn object(resource: &ResourceId, message: proto::FeedObject) -> Result<Arc<Object>, Status> {
    if message.created_revision > message.revision {
        return Err(malformed("an object whose revision precedes its creation"));
    }
    let key = Key::new(resource.clone(), message.namespace, message.name);
    let header = Header {
        uid: message.uid.into(),
        labels: pairs(message.labels).into(),
        fields: kontiki_state::Fields::new(&pairs(message.fields)),
        ..Header::default()
    };
    let revision = message.revision;
    let created = message.created_revision;
    Ok(Arc::new(Object::new(key, revision, created, header, message.json)))
}

/// Converts a map into the sorted pairs that a `Header` requires.
fn pairs(map: HashMap<String, String>) -> Vec<(Arc<str>, Arc<str>)> {
    let mut pairs: Vec<(Arc<str>, Arc<str>)> =
        map.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    pairs.sort();
    pairs
}

fn malformed(what: &str) -> Status {
    Status::internal(format!("the stream of object changes from a replica contains {what}"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::resources::PODS;

    use super::*;

    fn stored(revision: u64) -> Arc<Object> {
        let text = |text: &str| Arc::<str>::from(text);
        let header = Header {
            uid: text("u"),
            labels: [(text("a"), text("b")), (text("c"), text("d"))].into(),
            fields: kontiki_state::Fields::new(&[("spec.nodeName", "n1")]),
            ..Header::default()
        };
        let json = Bytes::from_static(br#"{"metadata":{"name":"web"}}"#);
        Arc::new(Object::new(Key::new(PODS, "default", "web"), revision, 7, header, json))
    }

    #[test]
    fn feeds_round_trip_and_malformed_ones_are_rejected() {
        let sent = Event {
            revision: 9,
            kind: EventKind::Deleted,
            object: stored(9),
            previous: Some(stored(8)),
        };
        let chunk = FeedChunk { objects: vec![stored(7)], events: vec![sent], revision: 11 };
        let resource = PODS.clone();
        let message = encode_chunk(chunk);
        let decoded = decode_chunk(&resource, message.clone()).unwrap();
        assert_eq!((decoded.revision, decoded.objects), (11, vec![stored(7)]));
        let event = &decoded.events[0];
        assert_eq!((event.revision, event.kind), (9, EventKind::Deleted));
        assert_eq!(event.object, stored(9));
        assert_eq!(event.previous, Some(stored(8)));

        let mut invalid = message.clone();
        invalid.events[0].object = None;
        assert!(decode_chunk(&resource, invalid).is_err());
        let mut invalid = message.clone();
        invalid.events[0].r#type = 99;
        assert!(decode_chunk(&resource, invalid).is_err());
        let mut invalid = message;
        invalid.objects[0].created_revision = 99;
        assert!(decode_chunk(&resource, invalid).is_err());
    }

    #[test]
    fn start_positions_round_trip() {
        for position in [Start::Oldest, Start::After(5), Start::CurrentState] {
            let (kind, revision) = encode_start(position);
            let request = proto::FeedRequest {
                start: kind.into(),
                revision,
                ..proto::FeedRequest::default()
            };
            assert_eq!(decode_start(&request), Ok(position));
        }
        assert!(decode_start(&proto::FeedRequest::default()).is_err());
    }
}
