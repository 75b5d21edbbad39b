//! `TraceContext`: if the request that creates a pod is traced, stores the trace's context in an
//! annotation of the pod, so that the work of its node becomes part of the same trace.
//!
//! If tracing is off or the request has no `traceparent`, the annotation is removed, so that a pod
//! copied from a traced pod's manifest does not join that trace.

use kontiki_apimachinery::meta::{metadata_mut, object_mut};
use kontiki_base::status::Status;
use kontiki_base::{resources, trace};
use serde_json::Value;

use super::{OperationMatcher, Plugin, Request};

pub(super) struct TraceContext;

impl Plugin for TraceContext {
    fn matchers(&self) -> &'static [OperationMatcher] {
        const { &[OperationMatcher::create(resources::PODS)] }
    }

    fn mutate_sync(&self, _: &Request<'_>, new: &mut Value) -> Result<(), Status> {
        let metadata = metadata_mut(new);
        if let Some(context) = trace::traceparent() {
            let annotations = metadata.entry("annotations").or_insert(Value::Null);
            object_mut(annotations).insert(trace::ANNOTATION.to_owned(), context.into());
        } else if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            annotations.remove(trace::ANNOTATION);
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
        Ok(())
    }
}
