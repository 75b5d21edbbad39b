//! `TraceContext`: if the request that creates a pod is traced, stores the trace's context in an annotation of the pod, so that
//! the work of its node becomes part of the same trace.
//!
//! Nothing is written while no spans are collected, nor for requests without a `traceparent`: such a pod has no context, also
//! if its manifest was read from one that had.

use futures::future::BoxFuture;
use kontiki_apimachinery::meta::{metadata_mut, object_mut};
use kontiki_base::status::Status;
use kontiki_base::trace;
use serde_json::Value;

use super::{Effects, On, Plugin, Request};

pub(super) struct TraceContext;

impl Plugin for TraceContext {
    fn name(&self) -> &'static str {
        "TraceContext"
    }

    fn on(&self) -> &'static [On] {
        const { &[On::create("pods")] }
    }

    fn mutate<'a>(
        &'a self,
        _: &'a Request<'a>,
        new: &'a mut Value,
        _: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        let metadata = metadata_mut(new);
        if let Some(context) = trace::header() {
            let annotations = metadata.entry("annotations").or_insert(Value::Null);
            object_mut(annotations).insert(trace::ANNOTATION.to_owned(), context.into());
        } else if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
            annotations.remove(trace::ANNOTATION);
            if annotations.is_empty() {
                metadata.remove("annotations");
            }
        }
        Box::pin(std::future::ready(Ok(())))
    }
}
