//! Controllers that delete objects: dependents, the content of namespaces, and leftover pods.

pub(crate) mod garbage_collector;
pub(crate) mod namespace;
pub(crate) mod pod_gc;
