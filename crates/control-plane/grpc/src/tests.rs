//! Tests of the object service through a gRPC client, on top of an in-memory store.

mod custom_resources;
mod gateways;
mod join;
mod version_2;

use axum::Router;
use axum::body::{Body, Bytes};
use futures::StreamExt as _;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::testing::{self, ADMIN_TOKEN, PLAIN_TOKEN};
use kontiki_proto::api as proto;
use kontiki_proto::api::object_service_client::ObjectServiceClient;
use kontiki_proto::api::watch_response::Type;
use tonic::{Code, Request};
use tonic_types::StatusExt as _;
use tower::ServiceExt as _;

use crate::{object_routes, require_authentication};

fn pods(name: &str) -> Option<proto::ObjectRef> {
    Some(proto::ObjectRef {
        version: "v1".into(),
        resource: "pods".into(),
        namespace: "default".into(),
        name: name.into(),
        ..proto::ObjectRef::default()
    })
}

fn create(name: &str) -> proto::CreateRequest {
    let json = testing::pod(name).to_string().into();
    proto::CreateRequest { r#ref: pods(""), json, options: None }
}

fn get(name: &str) -> proto::GetRequest {
    proto::GetRequest { r#ref: pods(name), allow_stale: false }
}

fn watch(resume_token: &str) -> proto::WatchRequest {
    proto::WatchRequest {
        r#ref: pods(""),
        resume_token: resume_token.into(),
        ..proto::WatchRequest::default()
    }
}

async fn client() -> ObjectServiceClient<Router> {
    ObjectServiceClient::new(object_routes(testing::server().await).into_axum_router())
}

fn with_metadata<T>(mut request: Request<T>, key: &'static str, value: &str) -> Request<T> {
    request.metadata_mut().insert(key, value.parse().unwrap());
    request
}

fn request_as<T>(token: &str, message: T) -> Request<T> {
    let bearer = format!("Bearer {token}");
    with_metadata(Request::new(message), "authorization", &bearer)
}

fn admin<T>(message: T) -> Request<T> {
    request_as(ADMIN_TOKEN, message)
}

/// The object service behind the guard.
fn guarded_routes(api: ApiServer) -> Router {
    require_authentication(object_routes(api.clone()).into_axum_router(), api)
}

/// Summarizes each audit event: user, verb, resource, stage, code.
fn recorded(entries: &mut kontiki_apiserver::audit::AuditReceiver) -> Vec<String> {
    let lines = String::from_utf8(entries.ready_lines()).unwrap();
    let summaries = lines.lines().map(|line| {
        let event: serde_json::Value = serde_json::from_str(line).unwrap();
        format!(
            "{} {} {} {} {}",
            event["user"]["username"].as_str().unwrap_or("nobody"),
            event["verb"].as_str().unwrap_or_default(),
            event["objectRef"]["resource"].as_str().unwrap_or("-"),
            event["stage"].as_str().unwrap_or_default(),
            event["responseStatus"]["code"],
        )
    });
    summaries.collect()
}

#[tokio::test]
async fn calls_are_recorded_for_the_audit_log() {
    let rules = serde_json::json!([{"level": "Metadata", "omitStages": ["RequestReceived"]}]);
    let (server, mut entries) = testing::server_audited(rules).await;
    let mut client = ObjectServiceClient::new(guarded_routes(server));
    let first = with_metadata(admin(create("a")), "audit-id", "mine");
    let response = client.create(first).await.unwrap();
    assert_eq!(response.metadata().get("audit-id").unwrap(), "mine");
    for token in ["wrong", PLAIN_TOKEN] {
        let request = request_as(token, create("b"));
        client.create(request).await.unwrap_err();
    }
    let writes = ["c", "a"].map(|name| creation(create(name)));
    for atomic in [false, true] {
        let operations = writes.to_vec();
        let batch = proto::BatchRequest { operations, atomic };
        client.batch(admin(batch)).await.unwrap();
    }
    let mut summaries = recorded(&mut entries);
    // The operations of a batch run concurrently.
    summaries[3..5].sort();
    assert_eq!(
        summaries,
        [
            "kubernetes-admin create pods ResponseComplete 200",
            "nobody post - ResponseStarted 401",
            "jane create pods ResponseComplete 403",
            "kubernetes-admin create pods ResponseComplete 200",
            "kubernetes-admin create pods ResponseComplete 409",
            "kubernetes-admin post - ResponseComplete 200",
            "kubernetes-admin create pods ResponseComplete 409",
            "kubernetes-admin create pods ResponseComplete 409",
            "kubernetes-admin post - ResponseComplete 200",
        ]
    );
    let stream = client.watch(admin(watch(""))).await.unwrap();
    assert_eq!(recorded(&mut entries), ["kubernetes-admin watch pods ResponseStarted 200"]);
    drop((stream, client));
}

#[tokio::test]
async fn objects_are_written_read_watched_and_deleted() {
    let mut client = client().await;
    let created = client.create(admin(create("a"))).await.unwrap();
    let created = created.into_inner().object.unwrap();
    assert!(created.revision > 0 && !created.uid.is_empty());
    let got = client.get(admin(get("a"))).await.unwrap().into_inner();
    assert_eq!(got.object.unwrap().json, created.json);

    let mut events = client.watch(admin(watch(""))).await.unwrap().into_inner();
    let first = events.next().await.unwrap().unwrap();
    assert_eq!((first.r#type(), &*first.resume_token), (Type::Added, ""));
    let end = events.next().await.unwrap().unwrap();
    assert_eq!(end.r#type(), Type::InitialEnd);

    let delete = proto::DeleteRequest {
        r#ref: pods("a"),
        grace_period_seconds: Some(0),
        precondition_uid: created.uid,
        ..proto::DeleteRequest::default()
    };
    client.delete(admin(delete)).await.unwrap();
    let resume = watch(&end.resume_token);
    let mut resumed = client.watch(admin(resume)).await.unwrap().into_inner();
    let mut last = resumed.next().await.unwrap().unwrap();
    if last.r#type() == Type::Modified {
        last = resumed.next().await.unwrap().unwrap();
    }
    assert_eq!(last.r#type(), Type::Deleted);
}

#[tokio::test]
async fn pages_of_large_objects_fit_into_messages() {
    let mut client = client().await;
    let maps = Some(proto::ObjectRef { resource: "configmaps".into(), ..pods("").unwrap() });
    let data = serde_json::json!({"a": "x".repeat(1_000_000)});
    for name in ["a", "b", "c", "d", "e"] {
        let map = serde_json::json!({"metadata": {"name": name}, "data": data});
        let request = proto::CreateRequest {
            r#ref: maps.clone(),
            json: map.to_string().into(),
            options: None,
        };
        client.create(admin(request)).await.unwrap();
    }
    let mut n_listed = 0;
    let mut page_token = String::new();
    loop {
        let request =
            proto::ListRequest { r#ref: maps.clone(), page_token, ..proto::ListRequest::default() };
        let page = client.list(admin(request)).await.unwrap().into_inner();
        n_listed += page.objects.len();
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }
    assert_eq!(n_listed, 5);
}

#[tokio::test]
async fn unauthenticated_calls_are_rejected_before_the_message_is_read() {
    let services = guarded_routes(testing::server().await);
    let code = async |path: &str| {
        let never = futures::stream::pending::<Result<Bytes, std::io::Error>>();
        let request = http::Request::post(path).body(Body::from_stream(never));
        let response = services.clone().oneshot(request.unwrap()).await.unwrap();
        Code::from_bytes(response.headers()["grpc-status"].as_bytes())
    };
    let create = code("/kontiki.api.v1.ObjectService/Create").await;
    assert_eq!(create, Code::Unauthenticated);
    // JoinService passes the guard, but is not part of this router.
    let join = code("/kontiki.cluster.v1.JoinService/JoinNode").await;
    assert_eq!(join, Code::Unimplemented);
}

#[tokio::test]
async fn errors_carry_codes_and_details() {
    let mut client = ObjectServiceClient::new(guarded_routes(testing::server().await));
    for (request, code) in [
        (Request::new(get("a")), Code::Unauthenticated),
        (request_as(PLAIN_TOKEN, get("a")), Code::PermissionDenied),
        (admin(get("")), Code::InvalidArgument),
    ] {
        assert_eq!(client.get(request).await.unwrap_err().code(), code);
    }
    let absent = client.get(admin(get("a"))).await.unwrap_err();
    assert_eq!(absent.code(), Code::NotFound);
    let details = absent.get_error_details();
    assert_eq!(details.error_info().unwrap().metadata["name"], "a");
    let mut expired = admin(get("a"));
    expired.set_timeout(std::time::Duration::ZERO);
    assert!(client.get(expired).await.is_err());
}

#[tokio::test]
async fn batch_returns_a_result_for_each_operation() {
    let mut client = client().await;
    let mut bad = create("b");
    bad.json = "[".repeat(100_000).into();
    let operations = vec![creation(create("a")), creation(bad), proto::BatchOperation::default()];
    let batch = proto::BatchRequest { operations, atomic: false };
    let results = batch_results(&mut client, admin(batch)).await;
    assert!(results[0].object.is_some() && results[0].reason.is_empty());
    assert_eq!((results[1].code, results[2].code), (400, 400));
}

async fn batch_results(
    client: &mut ObjectServiceClient<Router>,
    request: Request<proto::BatchRequest>,
) -> Vec<proto::BatchResult> {
    client.batch(request).await.unwrap().into_inner().results
}

fn creation(request: proto::CreateRequest) -> proto::BatchOperation {
    proto::BatchOperation { operation: Some(proto::batch_operation::Operation::Create(request)) }
}

fn atomic(operations: Vec<proto::BatchOperation>) -> Request<proto::BatchRequest> {
    admin(proto::BatchRequest { operations, atomic: true })
}

#[tokio::test]
async fn atomic_batch_is_all_or_nothing() {
    let mut client = client().await;
    let pair = vec![creation(create("a")), creation(create("b"))];
    let results = batch_results(&mut client, atomic(pair)).await;
    let revision = |idx: usize| results[idx].object.as_ref().unwrap().revision;
    assert_eq!(revision(1), revision(0) + 1);

    let conflicting = vec![creation(create("c")), creation(create("a"))];
    let results = batch_results(&mut client, atomic(conflicting)).await;
    let outcomes: Vec<_> = results.iter().map(|it| (&*it.reason, it.code)).collect();
    assert_eq!(outcomes, [("Aborted", 409), ("AlreadyExists", 409)]);
    assert!(results[0].message.starts_with("operations[1] failed"));
    let absent = client.get(admin(get("c"))).await.unwrap_err();
    assert_eq!(absent.code(), Code::NotFound);

    let mut bad = create("d");
    bad.json = "{".into();
    let broken = vec![creation(create("c")), creation(bad)];
    let results = batch_results(&mut client, atomic(broken)).await;
    assert_eq!((results[0].code, results[1].code), (409, 400));
}

#[tokio::test]
async fn atomic_batch_rejects_duplicates_and_too_many_operations() {
    let mut client = client().await;
    let twice = vec![creation(create("a")), creation(create("a"))];
    let rejected = client.batch(atomic(twice)).await.unwrap_err();
    assert_eq!(rejected.code(), Code::InvalidArgument);
    let message = rejected.message();
    assert!(message.starts_with("operations[1]: "), "{message}");
    let many = (0..1001).map(|n| creation(create(&format!("p{n}")))).collect();
    let rejected = client.batch(atomic(many)).await.unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted);
}

#[tokio::test]
async fn impersonation_is_applied_and_authorized() {
    let mut client = client().await;
    let impersonating = with_metadata(admin(create("a")), "impersonate-user", "jane");
    let rejected = client.create(impersonating).await.unwrap_err();
    assert_eq!(rejected.code(), Code::PermissionDenied);
    assert!(rejected.message().contains("User \"jane\" cannot create"));
    let as_jane = request_as(PLAIN_TOKEN, create("a"));
    let escalating = with_metadata(as_jane, "impersonate-user", "kubernetes-admin");
    let rejected = client.create(escalating).await.unwrap_err();
    let expected = "User \"jane\" cannot impersonate";
    assert!(rejected.message().contains(expected));
}

#[tokio::test]
async fn batch_whose_results_exceed_a_message_reports_every_outcome() {
    let server = testing::server().await;
    let mut creations = Vec::new();
    let mut client = ObjectServiceClient::new(guarded_routes(server));
    // The results name each key a second time, in `managedFields`.
    let data: serde_json::Map<_, _> =
        (0..1000).map(|n| (format!("{n:0>250}"), "".into())).collect();
    for name in 0..10 {
        let map = serde_json::json!({"metadata": {"name": name.to_string()}, "data": data});
        let r#ref = pods("").map(|it| proto::ObjectRef { resource: "configmaps".into(), ..it });
        let json = map.to_string().into();
        creations.push(creation(proto::CreateRequest { r#ref, json, options: None }));
    }
    let batch = proto::BatchRequest { operations: creations, atomic: false };
    let results = client.batch(admin(batch)).await.unwrap().into_inner().results;
    let objects: Vec<_> = results.into_iter().map(|it| it.object.unwrap()).collect();
    assert!(objects.iter().all(|it| it.revision > 0));
    assert!(!objects[0].json.is_empty() && objects[9].json.is_empty());
}
