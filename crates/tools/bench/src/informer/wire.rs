//! Reads the few fields of Kubernetes' protobuf messages that an informer needs, and skips the
//! others.

/// Precedes the envelope of every object.
const MAGIC: &[u8] = b"k8s\0";
/// The annotation of the bookmark that follows the initial events of a watch.
const INITIAL_EVENTS_END: &[u8] = b"k8s.io/initial-events-end";

/// The metadata of a list.
#[derive(Debug, PartialEq, Eq)]
pub struct ListMeta {
    pub revision: String,
    /// Empty on the last page.
    pub continue_token: String,
}

#[derive(Debug, PartialEq, Eq)]
pub enum WatchEvent<'a> {
    /// An object was added, modified or deleted at this revision.
    Change(&'a str),
    Bookmark(&'a str),
    /// The bookmark that ends a streaming list.
    InitialEventsEnd(&'a str),
    /// The code of a `Status`.
    Error(u64),
}

/// Decodes the metadata from the first bytes of a list.
pub fn list_meta(head: &[u8]) -> Option<ListMeta> {
    let metadata = field(object(head)?, 1)?;
    Some(ListMeta {
        revision: string(metadata, 2)?.to_owned(),
        continue_token: string(metadata, 3).unwrap_or_default().to_owned(),
    })
}

/// Decodes a frame of a watch, without its length.
pub fn watch_event(frame: &[u8]) -> Option<WatchEvent<'_>> {
    let object = object(field(field(frame, 2)?, 1)?)?;
    let revision = || string(field(object, 1)?, 6);
    Some(match string(frame, 1)? {
        "ERROR" => WatchEvent::Error(varint(&mut field(object, 6)?)?),
        "BOOKMARK" if memchr::memmem::find(object, INITIAL_EVENTS_END).is_some() => {
            WatchEvent::InitialEventsEnd(revision()?)
        }
        "BOOKMARK" => WatchEvent::Bookmark(revision()?),
        _ => WatchEvent::Change(revision()?),
    })
}

/// The message inside of an envelope.
fn object(envelope: &[u8]) -> Option<&[u8]> {
    field(envelope.strip_prefix(MAGIC)?, 2)
}

fn string(message: &[u8], number: u64) -> Option<&str> {
    std::str::from_utf8(field(message, number)?).ok()
}

/// The value of the first field with this number. If the message is truncated, the value may be
/// too. Kubernetes' messages only have varints and length-delimited values.
fn field(mut message: &[u8], number: u64) -> Option<&[u8]> {
    loop {
        let tag = varint(&mut message)?;
        let length = match tag & 7 {
            0 => message.iter().position(|byte| byte & 0x80 == 0)? + 1,
            2 => usize::try_from(varint(&mut message)?).ok()?,
            _ => return None,
        };
        let (value, rest) = message.split_at(length.min(message.len()));
        if tag >> 3 == number {
            return Some(value);
        }
        message = rest;
    }
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use kontiki_apimachinery::protobuf;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn list_metadata_is_read_from_the_first_bytes() {
        let pods = vec![json!({ "metadata": { "name": "x".repeat(200) } }); 10];
        let list = json!({
            "apiVersion": "v1", "kind": "PodList",
            "metadata": { "resourceVersion": "42", "continue": "next" }, "items": pods,
        });
        let expected = ListMeta { revision: "42".into(), continue_token: "next".into() };
        let list = protobuf::encode(&list).unwrap();
        assert_eq!(list_meta(&list[..100]), Some(expected));
        assert_eq!(list_meta(br#"{"kind":"PodList"}"#), None);
    }

    #[test]
    fn changes_bookmarks_and_errors_are_told_apart() {
        let frame =
            |kind, object: &Value| protobuf::watch_event(kind, &protobuf::encode(object).unwrap());
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": "web", "uid": "u", "resourceVersion": "7" },
        });
        let mut last = pod.clone();
        last["metadata"]["annotations"] = json!({ "k8s.io/initial-events-end": "true" });
        let status =
            json!({ "apiVersion": "v1", "kind": "Status", "reason": "Expired", "code": 410 });
        for (frame, expected) in [
            (frame("MODIFIED", &pod), WatchEvent::Change("7")),
            (frame("BOOKMARK", &pod), WatchEvent::Bookmark("7")),
            (frame("BOOKMARK", &last), WatchEvent::InitialEventsEnd("7")),
            (frame("ERROR", &status), WatchEvent::Error(410)),
        ] {
            assert_eq!(watch_event(&frame), Some(expected));
            assert_eq!(watch_event(&frame[..12]), None);
        }
    }
}
