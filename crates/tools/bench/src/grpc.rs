//! The benchmarks `create-pods` and `get` over gRPC. `--connections` is the number of calls in
//! flight. Despite the flag's name, several calls share one connection, as is usual for gRPC
//! clients.

use anyhow::Result;
use kontiki_client::grpc::{self, AuthorizedChannel};
use kontiki_proto::api::v2::WriteRequest;
use kontiki_proto::api::v2::object_service_client::ObjectServiceClient;
use kontiki_proto::api::{GetRequest, ObjectRef};
use tonic::Code;

use crate::create_pods::{creates, pod};
use crate::load;
use crate::operations::Caller;
use crate::params::{Bench, BenchParams};
use crate::report::Results;

pub const CREATE_PODS: Bench =
    Bench::new("grpc-create-pods", 20_000, |load| Box::pin(run_bench(load, Verb::Create)));
pub const GET: Bench = Bench::new("grpc-get", 20_000, |load| Box::pin(run_bench(load, Verb::Get)));

/// Calls are spread over several connections. Each connection is served by one task, so a single
/// connection would leave cores idle.
const CALLS_PER_CONNECTION: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Create,
    Get,
}

#[derive(Clone)]
struct GrpcCaller {
    client: ObjectServiceClient<AuthorizedChannel>,
    verb: Verb,
    target: ObjectRef,
}

async fn run_bench(load: &BenchParams, verb: Verb) -> Result<Results> {
    let mut target = ObjectRef {
        version: "v1".into(),
        resource: "pods".into(),
        namespace: load.namespace.clone(),
        ..ObjectRef::default()
    };
    if verb == Verb::Get {
        load::fill(load, 0..1, creates(load, 0)).await?;
        target.name = "bench-0".into();
    }
    let mut callers = Vec::new();
    while callers.len() < load.connections {
        let client = grpc::connect(load.client.config(), ObjectServiceClient::with_origin).await?;
        let n_callers = load.connections.min(callers.len() + CALLS_PER_CONNECTION);
        callers.resize(n_callers, GrpcCaller { client, verb, target: target.clone() });
    }
    load::measure(load, callers).await
}

impl Caller for GrpcCaller {
    async fn call(&mut self, idx: usize) -> Result<bool> {
        let r#ref = Some(self.target.clone());
        let result = match self.verb {
            Verb::Create => {
                let json = String::from_utf8(pod(idx).into())?;
                self.client.create(WriteRequest { r#ref, json, options: None }).await.map(drop)
            }
            Verb::Get => self.client.get(GetRequest { r#ref, allow_stale: false }).await.map(drop),
        };
        match result {
            Err(status) if status.code() == Code::ResourceExhausted => Ok(false),
            result => result.map(|()| true).map_err(grpc::status_error),
        }
    }
}
