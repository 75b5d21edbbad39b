//! Decodes request bodies, negotiates the response format, and encodes objects, lists and watches.

pub mod accept;
pub mod body;
pub mod codec;
pub mod list;
pub mod respond;
pub mod transform;
pub mod watch;
