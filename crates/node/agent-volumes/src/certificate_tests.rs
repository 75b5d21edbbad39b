//! Trust bundles and pod certificates, with a fake of the API.

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Pod, VolumeProjection};
use kontiki_agent_core::api_client::{Error, Objects};
use kontiki_apimachinery::pem_blocks::{CERTIFICATE, format};
use kontiki_apimachinery::time::rfc3339;
use kontiki_kinds::auth::pod_certificate_request;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::pod_certificates::PodCertificates;
use super::trust_bundles::TrustBundles;

const HOUR_MS: u64 = 3_600_000;

#[derive(Default)]
struct FakeApi {
    /// `None` while the API cannot be reached.
    bundles: Mutex<Option<Value>>,
    requests: Mutex<Vec<Value>>,
}

impl Objects for FakeApi {
    async fn find<T: Resource + DeserializeOwned>(
        &self,
        _: &str,
        name: &str,
    ) -> Result<Option<T>, Error> {
        let found = match name.parse::<usize>() {
            Ok(index) => self.requests.lock()[index].clone(),
            Err(_) => json!({"metadata": {"name": name, "uid": "uid"}}),
        };
        Ok(serde_json::from_value(found)?)
    }

    async fn list<T: Resource + DeserializeOwned + Send>(&self, _: &str) -> Result<Vec<T>, Error> {
        let bundles = self.bundles.lock().clone();
        Ok(serde_json::from_value(bundles.ok_or(Error::Disconnected)?)?)
    }

    async fn create<T: Resource + Serialize + DeserializeOwned + Sync>(
        &self,
        namespace: &str,
        object: &T,
    ) -> Result<T, Error> {
        let mut requests = self.requests.lock();
        let mut request = json!(object);
        request["metadata"]["name"] = requests.len().to_string().into();
        request["metadata"]["namespace"] = namespace.into();
        assert_eq!(pod_certificate_request::KIND.validate(&request, None), []);
        requests.push(request.clone());
        Ok(serde_json::from_value(request)?)
    }
}

impl FakeApi {
    /// Answers the last request with a certificate that is renewed at `refresh_ms`, and expires an
    /// hour later.
    fn answer(&self, outcome: &str, der: &[u8], refresh_ms: u64) {
        self.requests.lock().last_mut().unwrap()["status"] = json!({
            "conditions": [{"type": outcome, "status": "True", "reason": "Policy", "message": "no", "lastTransitionTime": rfc3339(0)}],
            "certificateChain": format(CERTIFICATE, der),
            "beginRefreshAt": rfc3339(refresh_ms), "notAfter": rfc3339(refresh_ms + HOUR_MS),
        });
    }
}

fn pod_with(source: Value) -> (Pod, VolumeProjection) {
    let pod = json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "u"},
        "spec": {
            "nodeName": "n1", "serviceAccountName": "default",
            "containers": [{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
            "volumes": [{"name": "v", "projected": {"sources": [source]}}],
        },
    });
    (serde_json::from_value(pod).unwrap(), serde_json::from_value(source).unwrap())
}

#[tokio::test(start_paused = true)]
async fn certificate_is_renewed_with_a_new_key_and_kept_while_that_fails() {
    for key_type in ["ED25519", "ECDSAP256", "ECDSAP384"] {
        let (pod, source) = pod_with(
            json!({"podCertificate": {"signerName": "example.com/mesh", "keyType": key_type, "keyPath": "k"}}),
        );
        let api = FakeApi::default();
        let certificates = PodCertificates::default();
        let prepare = async |now_ms| {
            certificates.prepare(&api, &pod, now_ms).await.map_err(|it| it.to_string())
        };
        let current =
            || certificates.get(&pod, "v", source.pod_certificate.as_ref().unwrap()).unwrap();

        for _ in 0..2 {
            let waiting = "volume \"v\" : waiting for the signer example.com/mesh to answer the PodCertificateRequest 0";
            assert_eq!(prepare(0).await, Err(waiting.to_owned()));
        }
        api.answer("Issued", b"first", HOUR_MS);
        assert_eq!((prepare(0).await, prepare(HOUR_MS - 1).await), (Ok(()), Ok(())));
        let first = current();
        assert_eq!((&first.chain, api.requests.lock().len()), (&format(CERTIFICATE, b"first"), 1));

        assert_eq!(prepare(HOUR_MS).await, Ok(()));
        api.answer("Denied", b"", 0);
        assert_eq!((prepare(2 * HOUR_MS - 1).await, current().key), (Ok(()), first.key.clone()));
        let denied = "volume \"v\" : the signer did not issue a certificate: Denied (Policy): no";
        assert_eq!(prepare(2 * HOUR_MS).await, Err(denied.to_owned()));

        assert!(prepare(3 * HOUR_MS).await.is_err());
        api.answer("Issued", b"second", 4 * HOUR_MS);
        assert_eq!(prepare(3 * HOUR_MS).await, Ok(()));
        assert_eq!(current().chain, format(CERTIFICATE, b"second"));
        assert_ne!(current().key, first.key);
    }
}

#[tokio::test]
async fn selected_bundles_are_merged_follow_changes_and_outlast_the_api() {
    let selector = json!({"matchLabels": {"stage": "live"}});
    let (pod, source) = pod_with(
        json!({"clusterTrustBundle": {"signerName": "example.com/mesh", "labelSelector": selector, "path": "ca"}}),
    );
    let source = source.cluster_trust_bundle.unwrap();
    let api = FakeApi::default();
    let bundles = TrustBundles::default();
    let content = async |now_ms| {
        bundles.prepare(&api, &pod, now_ms).await.unwrap();
        bundles.get(&source).map_err(|it| it.to_string())
    };
    let [a, b, c] = [b"a", b"b", b"c"].map(|der| format(CERTIFICATE, der));
    let bundle = |stage: &str, pem: &str| json!({"metadata": {"labels": {"stage": stage}}, "spec": {"trustBundle": pem}});

    assert!(bundles.prepare(&api, &pod, 0).await.is_err());
    *api.bundles.lock() = Some(json!([bundle("test", &c)]));
    let missing =
        "no ClusterTrustBundle matches spec.signerName=example.com/mesh and the labels stage=live";
    assert_eq!(content(0).await, Err(missing.to_owned()));
    let mut optional = source.clone();
    optional.optional = Some(true);
    assert_eq!(bundles.get(&optional).unwrap(), "");

    *api.bundles.lock() = Some(json!([
        bundle("live", &format!("comment\n{b}{a}")),
        bundle("live", &a),
        bundle("test", &c)
    ]));
    assert_eq!(content(1).await, Ok(format!("{a}{b}")));
    *api.bundles.lock() = Some(json!([bundle("live", &c)]));
    assert_eq!(content(HOUR_MS).await, Ok(c.clone()));
    *api.bundles.lock() = None;
    assert_eq!(content(2 * HOUR_MS).await, Ok(c));
}
