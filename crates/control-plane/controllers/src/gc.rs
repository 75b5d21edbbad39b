//! Controllers that delete objects: dependents, the content of namespaces, expired Events and leftover pods.

pub(crate) mod event_ttl;
pub(crate) mod garbage_collector;
pub(crate) mod namespace;
pub(crate) mod pod_gc;
