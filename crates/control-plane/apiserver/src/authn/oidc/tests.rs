//! Tests of OIDC configurations, claims and signatures. The cluster tests log in at a real
//! provider.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kontiki_scheme::kind::Subresource;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::json;

use super::jws::Key;
use super::*;
use crate::request::WriteOptions;
use crate::request::body::Body;
use crate::testing::{self, NOW_UNIX_MS, admin, create, object};

/// A valid configuration whose only authenticator is changed by a merge patch.
fn configuration(patch: &Value) -> Value {
    let mut jwt = json!({"issuer": {"url": "https://127.0.0.1:1", "audiences": ["k"]},
        "claimMappings": {"username": {"claim": "email", "prefix": "oidc:"}}});
    json_patch::merge(&mut jwt, patch);
    json!({"apiVersion": "apiserver.config.k8s.io/v1beta1", "kind": "AuthenticationConfiguration",
        "jwt": [jwt]})
}

fn user(patch: &Value, claims: &Value) -> Result<User, Rejection> {
    let parsed = config::parse(configuration(patch)).unwrap();
    parsed[0].mapping.user(claims)
}

fn username_by(expression: &str) -> Value {
    json!({"claimMappings": {"username": {"claim": null, "prefix": null, "expression": expression}}})
}

#[test]
fn config_errors_name_the_field() {
    let error = |tree| config::parse(tree).err().unwrap().to_string();
    let issuer = |field: &str, value: Value| json!({"issuer": {field: value}});
    let mapping = |field: &str, value: Value| json!({"claimMappings": {field: value}});
    let extra = |key| mapping("extra", json!([{"key": key, "valueExpression": "'a'"}]));
    let user_rule = |source| json!({"userValidationRules": [{"expression": source}]});
    for (patch, named) in [
        (issuer("url", json!("http://a")), "jwt[0].issuer.url"),
        (issuer("url", json!("https://a?b")), "issuer.url"),
        (issuer("discoveryURL", json!("https://127.0.0.1:1/")), "discoveryURL"),
        (issuer("certificateAuthority", json!("/ca.crt")), "certificateAuthority"),
        (issuer("audiences", json!([])), "audiences"),
        (issuer("audiences", json!(["a", "b"])), "audienceMatchPolicy"),
        (issuer("egressSelectorType", json!("cluster")), "egressSelectorType"),
        (issuer("audience", json!("a")), "unknown field `audience`"),
        (mapping("groups", json!({"claim": "g"})), "groups.prefix"),
        (mapping("uid", json!({"claim": "a", "expression": "'a'"})), "claimMappings.uid"),
        (extra("Acme.io/a"), "extra[0].key"),
        (extra("authentication.kubernetes.io/node-name"), "reserved"),
        (username_by("claims.email"), "email_verified"),
        (username_by("claims."), "username.expression"),
        (json!({"claimValidationRules": [{"message": "m"}]}), "claimValidationRules[0]"),
        (user_rule("user.name == ''"), "userValidationRules[0]"),
        (user_rule("user.uid"), "must evaluate to bool"),
    ] {
        let error = error(configuration(&patch));
        assert!(error.contains(named), "{patch}: {error}");
    }
    let valid = configuration(&json!({}));
    for (field, value, named) in [
        ("anonymous", json!({"enabled": true}), "anonymous: not supported"),
        ("apiVersion", json!("v1"), "apiVersion"),
        ("jwt", json!([valid["jwt"][0], valid["jwt"][0]]), "jwt[1].issuer.url"),
    ] {
        let mut tree = valid.clone();
        tree[field] = value;
        assert!(error(tree).starts_with(named), "{named}");
    }
}

#[test]
fn claims_are_mapped_by_name() {
    let patch = json!({"claimValidationRules": [{"claim": "hd", "requiredValue": "acme.io"}],
        "claimMappings": {"groups": {"claim": "roles", "prefix": "g:"}, "uid": {"claim": "sub"}}});
    let claims = json!({"email": "a@acme.io", "hd": "acme.io", "sub": "1", "roles": "dev"});
    let found = user(&patch, &claims).unwrap();
    assert_eq!((&*found.name, &*found.uid), ("oidc:a@acme.io", "1"));
    assert_eq!(found.groups, ["g:dev"]);
    for (change, named) in [
        (json!({"hd": "other"}), "hd"),
        (json!({"email": null}), "email"),
        (json!({"email": ""}), "empty"),
        (json!({"email_verified": false}), "email_verified"),
        (json!({"email_verified": "true"}), "email_verified"),
        (json!({"roles": [1]}), "roles"),
        (json!({"roles": null, "_claim_names": {"roles": "a"}}), "distributed"),
    ] {
        let mut claims = claims.clone();
        json_patch::merge(&mut claims, &change);
        let error = user(&patch, &claims).unwrap_err().to_string();
        assert!(error.contains(named), "{change}: {error}");
    }
}

#[test]
fn claims_are_mapped_and_validated_by_expressions() {
    let mut patch = username_by("claims.email");
    let more = json!({
        "claimValidationRules": [
            {"expression": "claims.?email_verified.orValue(true) == true"},
            {"expression": "claims.exp - claims.nbf <= 86400", "message": "lives too long"}],
        "claimMappings": {"groups": {"expression": "claims.roles.split(',')"}, "extra": [
            {"key": "acme.io/tenant", "valueExpression": "claims.org.tenant"},
            {"key": "acme.io/none", "valueExpression": "claims.?none.orValue('')"}]},
        "userValidationRules": [{"message": "reserved group",
            "expression": "user.groups.all(group, !group.startsWith('system:'))"}]});
    json_patch::merge(&mut patch, &more);
    let claims = json!({"email": "a", "exp": 9, "nbf": 1, "roles": "dev,,ops", "jti": "7",
        "org": {"tenant": "t"}});
    let found = user(&patch, &claims).unwrap();
    assert_eq!(found.groups, ["dev", "ops"]);
    assert_eq!(
        json!(found.extra),
        json!({"acme.io/tenant": ["t"], "authentication.kubernetes.io/credential-id": ["JTI=7"]})
    );
    for (claim, value, named) in [
        ("exp", json!(90_000), "lives too long"),
        ("roles", json!("system:masters"), "reserved group"),
        ("email", json!(""), "empty"),
        ("email", json!(1), "string"),
        ("email_verified", json!(false), "claimValidationRules[0]"),
        ("org", json!({}), "extra[0]"),
    ] {
        let mut claims = claims.clone();
        claims[claim] = value;
        let error = user(&patch, &claims).unwrap_err().to_string();
        assert!(error.contains(named), "{claim}: {error}");
    }
}

#[test]
fn checks_exp_and_nbf_claims() {
    let check = |claims| check_times(&claims, 1_000_000);
    assert_eq!(check(json!({"exp": 1000.5, "nbf": 1060})), Ok(()));
    assert_eq!(check(json!({"exp": 1000})), Err(Rejection::Expired));
    let early = json!({"exp": 2000, "nbf": 1061});
    assert_eq!(check(early), Err(Rejection::NotYetValid));
    assert!(check(json!({})).is_err());
}

#[test]
fn only_signatures_of_the_providers_keys_are_accepted() {
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let random = SystemRandom::new();
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8.as_ref(), &random).unwrap();
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    let keys = Key::all(&json!({"keys": [{"kty": "oct", "k": "AA"},
        {"kty": "EC", "crv": "P-256", "kid": "a", "x": encode(x), "y": encode(y)}]}));
    let sign = |header: Value| {
        let signed = format!("{}.{}", encode(header.to_string().as_bytes()), encode(b"{}"));
        let signature = pair.sign(&random, signed.as_bytes()).unwrap();
        format!("{signed}.{}", encode(signature.as_ref()))
    };
    let verify = |token: &str| Token::parse(token).map(|token| token.verify(&keys));
    let good = sign(json!({"alg": "ES256", "kid": "a"}));
    assert_eq!(verify(&good), Some(Ok(())));
    assert_eq!(verify(&sign(json!({"alg": "ES256"}))), Some(Ok(())));
    for token in [
        good.replace(".e30.", &format!(".{}.", encode(b"{\"sub\":1}"))),
        sign(json!({"alg": "ES256", "kid": "b"})),
        sign(json!({"alg": "RS256", "kid": "a"})),
        sign(json!({"alg": "ES384", "kid": "a"})),
    ] {
        assert_eq!(verify(&token), Some(Err(Rejection::Signature)));
    }
    for name in ["none", "HS256", "ES512"] {
        let error = Err(Rejection::Algorithm(name.into()));
        assert_eq!(verify(&sign(json!({"alg": name}))), Some(error));
    }
    assert_eq!(verify(&sign(json!({"alg": "ES256", "crit": ["x"]}))), None);
}

#[tokio::test]
async fn tokens_of_this_cluster_are_never_taken_as_id_tokens() {
    const URL: &str = "https://issuer.example";
    let server = testing::server().await;
    let settings =
        json!({"metadata": {"name": "kontiki-settings"}, "data": {"service-account-issuer": URL}});
    create(&server, "namespaces", "", json!({"metadata": {"name": "kube-system"}})).await;
    create(&server, "configmaps", "kube-system", settings).await;
    create(&server, "serviceaccounts", "default", json!({"metadata": {"name": "web"}})).await;
    let target = object("serviceaccounts", "default", "web").with(Subresource::Token);
    let request = Body::from(json!({"spec": {"audiences": ["k"]}}));
    let written = server.create(&admin(), &target, request, &WriteOptions::default()).await;
    let issued = written.unwrap().object.value();
    let token = issued["status"]["token"].as_str().unwrap();

    let patch = json!({"issuer": {"url": URL}, "claimMappings": {"username": {"claim": "sub"}}});
    let entry = config::parse(configuration(&patch)).unwrap().remove(0);
    let keys = Key::all(&server.options().issuer.jwks());
    let oidc = &server.options().oidc;
    oidc.0.write().push(Arc::new(Issuer {
        provider: Arc::new(Provider::with_keys(entry.source, keys)),
        audiences: entry.audiences,
        mapping: entry.mapping,
        logged_unix_s: AtomicU64::new(0),
    }));
    assert!(matches!(oidc.verify(token, NOW_UNIX_MS), Some(Ok(_))));
    assert!(server.user_of_token(token, &server.api_audiences()).is_none());
}
