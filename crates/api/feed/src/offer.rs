//! How an agent asks for the compact feed. `Hello` cannot get a new field, so the request is an annotation of its Node.

use kontiki_proto::node::{FeedPosition, Hello};
use serde_json::Value;

const ANNOTATION: &str = "kontiki.io/feed";
/// Must change with what the feed contains of an object, or an agent would resume with objects of two forms.
const VERSION: &str = "1";
/// Ends the offer of an agent that reads compressed updates. Older replicas ignore it.
const COMPRESSION: &str = ":lz4";

/// Makes a Hello ask for the compact feed: from `position` on, or all of it. A Hello without a valid Node stays as it is.
pub fn offer(hello: &mut Hello, position: Option<FeedPosition>) {
    let Ok(mut node) = serde_json::from_slice::<Value>(&hello.node_json) else {
        return;
    };
    let parents = [&node, &node["metadata"], &node["metadata"]["annotations"]];
    if !parents.iter().all(|it| it.is_object() || it.is_null()) {
        return;
    }
    let text = match position {
        Some(FeedPosition { epoch, revision }) => {
            format!("{VERSION}:{epoch}:{revision}{COMPRESSION}")
        }
        None => format!("{VERSION}{COMPRESSION}"),
    };
    node["metadata"]["annotations"][ANNOTATION] = text.into();
    hello.node_json = node.to_string().into();
}

/// An agent's request for the compact feed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Offer {
    /// The agent has everything up to this position.
    pub position: Option<FeedPosition>,
    /// The agent reads compressed updates.
    pub accepts_compression: bool,
}

impl Offer {
    /// `None` if the agent does not know this version of the feed.
    pub fn of(hello: &Hello) -> Option<Self> {
        let node: Value = serde_json::from_slice(&hello.node_json).ok()?;
        let text = node["metadata"]["annotations"][ANNOTATION].as_str()?;
        let mut parts = text.split(':');
        if parts.next() != Some(VERSION) {
            return None;
        }
        let mut number = || parts.next()?.parse::<u64>().ok();
        let position = number().zip(number());
        Some(Self {
            position: position.map(|(epoch, revision)| FeedPosition { epoch, revision }),
            accepts_compression: text.ends_with(COMPRESSION),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node_json: &'static str) -> Hello {
        Hello { node_json: node_json.into(), ..Hello::default() }
    }

    #[test]
    fn offer_carries_its_position() {
        let resumed = FeedPosition { epoch: u64::MAX, revision: 7 };
        for position in [None, Some(resumed)] {
            let mut hello = hello("{}");
            assert_eq!(Offer::of(&hello), None);
            offer(&mut hello, position);
            let offer = Offer::of(&hello).unwrap();
            assert_eq!(offer.position, position);
            assert!(offer.accepts_compression);
        }
    }

    #[test]
    fn older_agent_resumes_without_compression() {
        let older = r#"{"metadata": {"annotations": {"kontiki.io/feed": "1:2:3"}}}"#;
        let offer = Offer::of(&hello(older)).unwrap();
        assert_eq!(offer.position.map(|it| it.revision), Some(3));
        assert!(!offer.accepts_compression);
    }

    #[test]
    fn unknown_version_and_invalid_node_are_no_offer() {
        let newer = r#"{"metadata": {"annotations": {"kontiki.io/feed": "2:1:1"}}}"#;
        assert_eq!(Offer::of(&hello(newer)), None);
        for invalid in ["", "[]", r#"{"metadata": 1}"#] {
            let mut hello = hello(invalid);
            offer(&mut hello, None);
            assert_eq!(Offer::of(&hello), None);
        }
    }
}
