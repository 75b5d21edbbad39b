//! The approval, signing and cleanup of CertificateSigningRequests.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_apimachinery::certificates::Certificate;
use kontiki_controllers::CertificateSigner;
use serde_json::{Value, json};

use crate::world::World;

const REQUESTS: &str = "certificatesigningrequests.certificates.k8s.io";
const BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";
const HOUR_MS: u64 = 3_600_000;
/// A request for `system:node:n1` in the group `system:nodes`.
const NODE_REQUEST: &str = "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIcU1JR1NBZ0VBTURBeEZUQVRCZ05WQkFvTURITjVjM1JsYlRwdWIyUmxjekVYTUJVR0ExVUVBd3dPYzNsegpkR1Z0T201dlpHVTZiakV3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVI1enJ3eGh0RytZdkowCmNDd2EwTXhmRCtjbFB1NmphMndwWmErN0FNNHV0UG1HbGUyUzdzYXJ3WlJwdDVOWEFxNTRZdUNBN0kvOTVONHYKVWtjQS80d01vQUF3Q2dZSUtvWkl6ajBFQXdJRFJ3QXdSQUlnT2xBUXduNVk5dEtuV3hYMjRFZ2R2RkxPTkNRKwp5TkxQNWFKVE9XSGNmOThDSUhNM2V1V3NwT0VXMTlVN3JrVUE2WGVqY3I2TTljU3gzbUd2dDZTRGljRU0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==";

const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----
MIHYMIGLAhR71t+Beuwuho5SICH8ZgaLuXfCFjAFBgMrZXAwDzENMAsGA1UEAwwE
dGVzdDAeFw0yNjEyMjYxMzE4MTlaFw0yNjEyMjcxMzE4MTlaMA8xDTALBgNVBAMM
BHRlc3QwKjAFBgMrZXADIQBNnF9+bTfuY1y195qEh/18G3kkU6NID2T2LuFJ93EG
EjAFBgMrZXADQQD+2TSZGp5BrlTdB4/xJWFeV/MhV0ungkPwUKGBS60RbQrX4+vU
+Jq0fFP826pak1RjFfvUCAln6pYkKWH11yEH
-----END CERTIFICATE-----
";

/// Returns a fixed certificate, preceded by a line that describes what it was asked to sign.
#[derive(Debug)]
pub struct FakeSigner;

impl CertificateSigner for FakeSigner {
    fn sign(&self, certificate: &Certificate<'_>) -> Result<String, String> {
        let life_s = (certificate.not_after_ms - certificate.not_before_ms) / 1000;
        Ok(format!("{} for {life_s}\n{CERTIFICATE}", certificate.usages.join("+")))
    }
}

fn world() -> World {
    let mut world = World::new();
    world.settings.signer = Some(Arc::new(FakeSigner));
    world
}

pub fn create_request(world: &mut World, name: &str, signer: &str, usage: &str) {
    let spec = json!({
        "request": NODE_REQUEST,
        "signerName": signer,
        "usages": ["digital signature", usage],
        "expirationSeconds": 3600,
    });
    world.create(REQUESTS, json!({"metadata": {"name": name}, "spec": spec}));
    world.edit_and_settle(REQUESTS, "", name, |request| {
        request["spec"]["username"] = json!("system:node:n1");
        request["spec"]["groups"] = json!(["system:nodes"]);
    });
}

pub fn decide(world: &mut World, name: &str, decision: &str) {
    let now = kontiki_apimachinery::time::rfc3339(world.now_ms);
    world.edit_and_settle(REQUESTS, "", name, |request| {
        let condition = json!({"type": decision, "status": "True", "lastUpdateTime": now, "lastTransitionTime": now});
        request["status"] = json!({"conditions": [condition]});
    });
}

fn status(world: &World, name: &str) -> Value {
    world.get(REQUESTS, "", name).unwrap()["status"].clone()
}

#[test]
fn node_csr_is_approved_and_signed_once_rbac_allows_it() {
    let mut world = world();
    let signer = "kubernetes.io/kube-apiserver-client-kubelet";
    create_request(&mut world, "n1", signer, "client auth");
    assert_eq!(status(&world, "n1")["conditions"], Value::Null);
    let role = "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient";
    world.create(
        BINDINGS,
        json!({
            "metadata": {"name": "rotation"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
            "subjects": [{"kind": "Group", "name": "system:nodes"}],
        }),
    );
    world.settle();
    let status = status(&world, "n1");
    assert_eq!(status["conditions"][0]["type"], "Approved");
    assert_eq!(status["conditions"][0]["reason"], "AutoApproved");
    // The requested hour, plus five minutes of backdating.
    let expected = format!("digital signature+client auth for 3900\n{CERTIFICATE}");
    assert_eq!(status["certificate"], STANDARD.encode(expected));
}

#[test]
fn invalid_csr_fails_and_unknown_signers_are_ignored() {
    let mut world = world();
    create_request(&mut world, "a", "kubernetes.io/kubelet-serving", "server auth");
    create_request(&mut world, "b", "example.com/x", "server auth");
    for name in ["a", "b"] {
        assert_eq!(status(&world, name)["conditions"], Value::Null);
        decide(&mut world, name, "Approved");
    }
    let failed = status(&world, "a")["conditions"][1].clone();
    assert_eq!(failed["type"], "Failed");
    assert_eq!(failed["reason"], "SignerValidationFailure");
    assert_eq!(failed["message"], "DNS or IP subjectAltName is required");
    assert_eq!(status(&world, "b")["conditions"].as_array().unwrap().len(), 1);
    assert_eq!(status(&world, "b")["certificate"], Value::Null);
}

#[test]
fn old_csrs_are_deleted() {
    let mut world = world();
    for name in ["pending", "denied", "approved"] {
        create_request(&mut world, name, "example.com/x", "client auth");
    }
    decide(&mut world, "denied", "Denied");
    decide(&mut world, "approved", "Approved");
    for (hours, left) in [(0, 3), (1, 1), (23, 0)] {
        world.advance(hours * HOUR_MS);
        assert_eq!(world.list(REQUESTS, "").len(), left, "{hours}");
    }
}
