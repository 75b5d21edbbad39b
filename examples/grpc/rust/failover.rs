//! Stores each line of its input exactly once, and prints it when a watch sees it, while replicas
//! fail.
//!
//! `cargo run -p kontiki-proto --example failover -- CA_FILE TOKEN_FILE REPLICA...`
//!
//! docs/reference/grpc.md explains the method.

use std::error::Error;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead, Write};
use std::time::Duration;

use kontiki_proto::api::v2::batch_operation::Operation;
use kontiki_proto::api::v2::object_service_client::ObjectServiceClient;
use kontiki_proto::api::watch_response::Type;
use kontiki_proto::api::{GetRequest, ObjectRef, WatchRequest, WriteOptions, v2};
use serde_json::{Value, json};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Request, Status, Streaming};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);
const MAX_ATTEMPTS: usize = 300;
/// After these codes, a write may or may not be stored.
const RETRIED: [Code; 6] = [
    Code::Unavailable,
    Code::DeadlineExceeded,
    Code::Cancelled,
    Code::Unknown,
    Code::Internal,
    Code::ResourceExhausted,
];

type Result<T, E = Box<dyn Error + Send + Sync>> = std::result::Result<T, E>;
type Objects = ObjectServiceClient<InterceptedService<Channel, Bearer>>;

#[derive(Clone)]
struct Bearer(MetadataValue<Ascii>);

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert("authorization", self.0.clone());
        Ok(request)
    }
}

/// A connection to one replica at a time.
#[derive(Clone)]
struct Replicas {
    endpoints: Vec<Endpoint>,
    bearer: Bearer,
    channel: Option<Channel>,
}

impl Replicas {
    fn new(ca_pem: &str, token: &str, addresses: &[String]) -> Result<Self> {
        let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca_pem));
        let endpoint = |address| -> Result<Endpoint> {
            Ok(Channel::from_shared(format!("https://{address}"))?
                .tls_config(tls.clone().timeout(CONNECT_TIMEOUT))?
                .connect_timeout(CONNECT_TIMEOUT)
                .timeout(DEADLINE)
                // A frozen machine closes no connection, so only pings reveal it.
                .http2_keep_alive_interval(Duration::from_secs(1))
                .keep_alive_timeout(Duration::from_secs(2))
                .keep_alive_while_idle(true))
        };
        let endpoints = addresses.iter().map(endpoint).collect::<Result<_>>()?;
        let bearer = Bearer(format!("Bearer {}", token.trim()).parse()?);
        Ok(Self { endpoints, bearer, channel: None })
    }

    /// Repeats an attempt at one replica after another.
    async fn call<T>(
        &mut self,
        mut attempt: impl AsyncFnMut(Objects) -> Result<T, Status>,
    ) -> Result<T> {
        let mut n_attempts = 1;
        loop {
            let channel = self.channel.get_or_insert_with(|| self.endpoints[0].connect_lazy());
            let objects =
                ObjectServiceClient::with_interceptor(channel.clone(), self.bearer.clone());
            match attempt(objects).await {
                Err(error) if RETRIED.contains(&error.code()) && n_attempts < MAX_ATTEMPTS => {}
                outcome => return Ok(outcome?),
            }
            n_attempts += 1;
            self.channel = None;
            self.endpoints.rotate_left(1);
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn config_map(name: &str) -> Option<ObjectRef> {
    let [version, resource, namespace, name] =
        ["v1", "configmaps", "default", name].map(Into::into);
    Some(ObjectRef { version, resource, namespace, name, ..ObjectRef::default() })
}

fn request(name: &str, object: &Value) -> v2::WriteRequest {
    v2::WriteRequest { r#ref: config_map(name), json: object.to_string(), options: None }
}

/// Commits each write together with a counter that only this writer changes.
struct Writer {
    replicas: Replicas,
    name: String,
    count: u64,
    revision: u64,
}

impl Writer {
    async fn create(mut replicas: Replicas, name: &str) -> Result<Self> {
        let apply = v2::ApplyRequest {
            r#ref: config_map(name),
            json: json!({"apiVersion": "v1", "kind": "ConfigMap"}).to_string(),
            force: false,
            options: Some(WriteOptions { field_manager: name.into(), ..WriteOptions::default() }),
        };
        let applied = replicas.call(async |mut objects| objects.apply(apply.clone()).await).await?;
        let revision = applied.into_inner().object.ok_or("no object")?.revision;
        Ok(Self { replicas, name: name.into(), count: 0, revision })
    }

    async fn write(&mut self, operation: Operation) -> Result<()> {
        let name = &self.name;
        let data = json!({"count": (self.count + 1).to_string()});
        let metadata = json!({"name": name, "resourceVersion": self.revision.to_string()});
        let advance =
            Operation::Update(request(name, &json!({"metadata": metadata, "data": data})));
        let operations = [advance, operation].map(|it| v2::BatchOperation { operation: Some(it) });
        let batch = v2::BatchRequest { operations: operations.into(), atomic: true };
        let attempt = async |mut objects: Objects| {
            let results = objects.batch(batch.clone()).await?.into_inner().results;
            let advanced = &results[0];
            let written = &results[1];
            if let Some(counter) = &advanced.object {
                return Ok(counter.revision);
            }
            let get = GetRequest { r#ref: config_map(name), allow_stale: false };
            let stored = objects.get(get).await?.into_inner().object.unwrap_or_default();
            if stored.json.parse().is_ok_and(|counter: Value| counter["data"] == data) {
                // An earlier attempt has been committed.
                return Ok(stored.revision);
            }
            let failure = if written.reason == "Aborted" { advanced } else { written };
            let is_transient = advanced.reason == "Conflict" || failure.code >= 500;
            let code = if is_transient { Code::Unavailable } else { Code::FailedPrecondition };
            Err(Status::new(code, &failure.message))
        };
        self.revision = self.replicas.call(attempt).await?;
        self.count += 1;
        Ok(())
    }
}

/// The events after a token, from whichever replica answers.
struct Watch {
    replicas: Replicas,
    request: WatchRequest,
    events: Option<Streaming<v2::WatchResponse>>,
}

impl Watch {
    async fn next_added(&mut self) -> Result<Value> {
        loop {
            let attempt = async |mut objects: Objects| {
                let mut events = match self.events.take() {
                    Some(events) => events,
                    None => objects.watch(self.request.clone()).await?.into_inner(),
                };
                let event = events.message().await?;
                let event = event.ok_or_else(|| Status::unavailable("the watch has ended"))?;
                self.events = Some(events);
                Ok(event)
            };
            let event = self.replicas.call(attempt).await?;
            self.request.resume_token.clone_from(&event.resume_token);
            if let (Type::Added, Some(object)) = (event.r#type(), event.object) {
                return Ok(object.json.parse()?);
            }
        }
    }
}

#[tokio::main]
pub async fn run(arguments: &[String], input: impl BufRead, mut output: impl Write) -> Result<()> {
    let [ca_file, token_file, _, ..] = arguments else {
        return Err("usage: failover CA_FILE TOKEN_FILE REPLICA...".into());
    };
    let [ca_pem, token] = [ca_file, token_file].map(std::fs::read_to_string);
    let replicas = Replicas::new(&ca_pem?, &token?, &arguments[2..])?;
    let name = format!("writer-{:x}", RandomState::new().hash_one(0));
    let mut writer = Writer::create(replicas.clone(), &name).await?;
    let from_now = WatchRequest {
        r#ref: config_map(""),
        label_selector: format!("writer={name}"),
        resume_token: writer.revision.to_string(),
        bookmarks: true,
        ..WatchRequest::default()
    };
    let mut watch = Watch { replicas, request: from_now, events: None };
    for line in input.lines() {
        let metadata = json!({"generateName": "line-", "labels": {"writer": name}});
        let entry = json!({"metadata": metadata, "data": {"line": line?}});
        writer.write(Operation::Create(request("", &entry))).await?;
        let added = watch.next_added().await?;
        writeln!(output, "{}", added["data"]["line"].as_str().ok_or("no line")?)?;
    }
    Ok(())
}

fn main() -> Result<()> {
    run(&std::env::args().skip(1).collect::<Vec<_>>(), io::stdin().lock(), io::stdout())
}
