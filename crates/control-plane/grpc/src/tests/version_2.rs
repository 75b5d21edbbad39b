//! Tests of the calls and options that are new in `kontiki.api.v2`.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_apiserver::{FindingsSource, Freshness};
use kontiki_base::exposition::Exposition;
use kontiki_base::status::Status;
use kontiki_findings::{Check, ObjectRef, Report, Severity};
use kontiki_proto::api::v2;
use kontiki_proto::api::v2::batch_operation::Operation;
use kontiki_proto::api::v2::finding_service_client::FindingServiceClient;
use kontiki_proto::api::v2::object_service_client::ObjectServiceClient;
use kontiki_proto::api::v2::pod_service_client::PodServiceClient;
use serde_json::json;
use tonic::codec::CompressionEncoding::Gzip;

use super::*;

async fn client() -> ObjectServiceClient<Router> {
    ObjectServiceClient::new(guarded_routes(testing::server().await))
}

fn apply(name: &str, manager: &str, tier: &str) -> v2::ApplyRequest {
    let mut pod = testing::pod(name);
    pod["metadata"]["labels"] = json!({"tier": tier});
    let options = proto::WriteOptions { field_manager: manager.into(), ..Default::default() };
    v2::ApplyRequest {
        r#ref: pods(name),
        json: pod.to_string(),
        force: false,
        options: Some(options),
    }
}

async fn names(client: &mut ObjectServiceClient<Router>) -> Vec<String> {
    let list = proto::ListRequest { r#ref: pods(""), ..Default::default() };
    let objects = client.list(admin(list)).await.unwrap().into_inner().objects;
    objects.into_iter().map(|it| it.r#ref.unwrap().name).collect()
}

#[tokio::test]
async fn conflict_of_an_apply_aborts_an_atomic_batch() {
    let mut client = client().await;
    assert!(client.apply(admin(apply("a", "me", "web"))).await.unwrap().into_inner().created);
    for (manager, reasons, stored) in
        [("other", ["Aborted", "Conflict"], &["a"][..]), ("me", ["", ""], &["a", "b"])]
    {
        let operations = ["b", "a"].map(|name| Some(Operation::Apply(apply(name, manager, "db"))));
        let operations = operations.map(|operation| v2::BatchOperation { operation }).to_vec();
        let response = client.batch(admin(v2::BatchRequest { operations, atomic: true })).await;
        let results = response.unwrap().into_inner().results;
        assert_eq!([&results[0].reason, &results[1].reason], reasons);
        assert_eq!(names(&mut client).await, stored);
    }
}

#[tokio::test]
async fn collection_is_deleted_by_selector_and_only_within_a_namespace() {
    let mut client = client().await;
    for (name, tier) in [("a", "web"), ("b", "db"), ("c", "web")] {
        client.apply(admin(apply(name, "me", tier))).await.unwrap();
    }
    let web = |r#ref| v2::DeleteCollectionRequest {
        r#ref,
        label_selector: "tier=web".into(),
        ..Default::default()
    };
    for resource in ["pods", "namespaces"] {
        let all = proto::ObjectRef { resource: resource.into(), ..Default::default() };
        client.delete_collection(admin(web(Some(all)))).await.unwrap_err();
    }
    let denied = client.delete_collection(request_as(PLAIN_TOKEN, web(pods("")))).await;
    assert_eq!(denied.unwrap_err().code(), Code::PermissionDenied);
    let response = client.delete_collection(admin(web(pods("")))).await.unwrap().into_inner();
    assert_eq!((response.deleted, response.failure), (2, None));
    assert_eq!(names(&mut client).await, ["b"]);
}

#[tokio::test]
async fn kinds_are_listed_and_only_compressed_on_request() {
    let mut client = client().await.accept_compressed(Gzip);
    let core = || admin(v2::ListKindsRequest { group: Some(String::new()) });
    let plain = client.list_kinds(core()).await.unwrap();
    assert!(plain.metadata().get("grpc-encoding").is_none());
    let compressed = client.send_compressed(Gzip).list_kinds(core()).await.unwrap();
    assert_eq!(compressed.metadata().get("grpc-encoding").unwrap(), "gzip");
    let kinds = compressed.into_inner().kinds;
    assert!(kinds.iter().all(|it| it.group.is_empty()));
    let pods = kinds.iter().find(|it| it.kind == "Pod").unwrap();
    let has = |name: &str| pods.subresources.iter().any(|it| it == name);
    assert!(pods.namespaced && has("status") && !has("exec"));
}

#[tokio::test]
async fn logs_and_exec_need_the_rights_of_their_subresources() {
    let mut client = PodServiceClient::new(guarded_routes(testing::server().await));
    let namespace = "default".to_owned();
    let pod = "a".to_owned();
    let logs =
        v2::LogsRequest { namespace: namespace.clone(), pod: pod.clone(), ..Default::default() };
    let error = client.logs(request_as(PLAIN_TOKEN, logs)).await.unwrap_err();
    assert!(error.message().contains(r#"cannot get resource "pods/log""#), "{error}");
    let start = v2::ExecStart { namespace, pod, command: vec!["ls".into()], ..Default::default() };
    let start = v2::ExecRequest { input: Some(v2::exec_request::Input::Start(start)) };
    let error =
        client.exec(request_as(PLAIN_TOKEN, futures::stream::iter([start]))).await.unwrap_err();
    assert!(error.message().contains(r#"cannot create resource "pods/exec""#), "{error}");
}

/// Returns the largest possible report of health problems: the maximum number of findings, each
/// with texts of the maximum length.
struct FullReport;

impl FindingsSource for FullReport {
    fn report(&self, _: Freshness) -> BoxFuture<'_, Result<Arc<Report>, Status>> {
        let object = ObjectRef::node(&"n".repeat(253));
        let text = "x".repeat(2048);
        let finding = kontiki_findings::testing::finding(
            Check::NODES,
            object,
            Severity::Error,
            "Down",
            &text,
            &text,
        );
        let report = Report { findings: vec![finding; 1000], ..Report::default() };
        async { Ok(Arc::new(report)) }.boxed()
    }

    fn add_metrics(&self, _: &mut Exposition) {}
}

#[tokio::test]
async fn findings_fit_into_a_message_and_are_hidden_from_others() {
    let service = crate::finding_service(testing::server().await, Arc::new(FullReport));
    let mut client = FindingServiceClient::new(service);
    let request = v2::ListFindingsRequest::default;
    let all = client.list_findings(admin(request())).await.unwrap().into_inner();
    assert_eq!(all.findings[0].reason, "Down");
    assert!(all.omitted > 0 && all.findings.len() as u64 + all.omitted == 1000);
    let denied = client.list_findings(request_as(PLAIN_TOKEN, request())).await;
    assert_eq!(denied.unwrap_err().code(), Code::PermissionDenied);
}
