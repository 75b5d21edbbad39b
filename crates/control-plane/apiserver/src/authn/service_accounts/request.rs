//! TokenRequest: POST to `serviceaccounts/NAME/token` (upstream
//! `pkg/registry/core/serviceaccount/storage/token.go`).

use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::time;
use kontiki_base::resources;
use kontiki_base::status::{Details, Reason, Status};
use kontiki_kinds::core;
use kontiki_state::Object;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::claims::{Bound, Claims, Reference};
use super::username;
use crate::authz::content::Operation;
use crate::errors::conflict;
use crate::request::body::Body;
use crate::request::{Context, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;

/// The default lifetime of a token.
const DEFAULT_S: i64 = 3600;
const MIN_S: i64 = 600;
const MAX_S: i64 = 1 << 32;
/// Old clients in pods never reload their token. So tokens that are requested with exactly this
/// lifetime, which is how projected tokens of pods are recognized, are valid for a year, and
/// contain the time after which a client should have replaced them.
const EXTENDED_S: i64 = 3607;
const YEAR_S: i64 = 365 * 24 * 3600;

/// The `spec` of a TokenRequest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    audiences: Vec<String>,
    expiration_seconds: Option<i64>,
    bound_object_ref: Option<BoundObjectRef>,
}

/// `spec.boundObjectRef`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct BoundObjectRef {
    #[serde(skip_serializing_if = "String::is_empty")]
    api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    uid: String,
}

impl ApiServer {
    /// Issues a token for a ServiceAccount.
    pub(crate) async fn request_token(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        let mut request = body.value;
        check_type(&request)?;
        let plain = Target { subresource: None, ..target.clone() };
        let account = self.find_or_catch_up(context, &plain).await?;
        check_name(target, &request)?;
        let warnings = self.admit_action(context, target, &mut request, options).await?;
        let spec = parse_spec(&request)?.with_defaults(&self.api_audiences())?;
        self.authorize_content(context, target, Operation::Create(&request))?;
        let (claims, expiration_s) = self.claims(context, target, &account, &spec).await?;
        let end_ms = u64::try_from(expiration_s).unwrap_or(0).saturating_mul(1000);
        let mut status = json!({"expirationTimestamp": time::rfc3339(end_ms)});
        if !options.dry_run {
            let token = self.options().issuer.sign(&claims);
            let token = token.map_err(|_| Status::internal("failed to create token"))?;
            status["token"] = token.into();
        }
        let metadata = json!({
            "name": target.name,
            "namespace": target.namespace,
            "creationTimestamp": self.now_rfc3339(),
        });
        Ok(WriteResponse {
            object: ResponseObject::Rendered(json!({
                "kind": "TokenRequest",
                "apiVersion": "authentication.k8s.io/v1",
                "metadata": metadata,
                "spec": spec,
                "status": status,
            })),
            created: true,
            accepted: false,
            warnings,
        })
    }

    async fn claims(
        &self,
        context: &Context,
        target: &Target,
        account: &Object,
        requested: &Spec,
    ) -> Result<(Claims, i64), Status> {
        let now = i64::try_from(self.now_unix_ms() / 1000).unwrap_or(i64::MAX / 2);
        let mut bound = Bound {
            namespace: target.namespace.clone(),
            serviceaccount: Reference {
                name: target.name.clone(),
                uid: account.header.uid.to_string(),
            },
            ..Bound::default()
        };
        if let Some(reference) = &requested.bound_object_ref {
            self.bind_token(context, target, reference, &mut bound).await?;
        }
        let expiration_s = now + requested.expiration_s();
        let is_projected = requested.expiration_s() == EXTENDED_S
            && bound.pod.is_some()
            && requested.audiences == self.api_audiences();
        let exp = if is_projected {
            bound.warnafter = Some(expiration_s);
            now + YEAR_S
        } else {
            expiration_s
        };
        let claims = Claims {
            aud: requested.audiences.clone(),
            exp,
            iat: now,
            iss: self.issuer_name(),
            jti: self.options().random.uuid(),
            bound,
            nbf: now,
            sub: username(&target.namespace, &target.name),
        };
        Ok((claims, expiration_s))
    }

    /// Binds a token to the object that the request names.
    async fn bind_token(
        &self,
        context: &Context,
        target: &Target,
        requested: &BoundObjectRef,
        bound: &mut Bound,
    ) -> Result<(), Status> {
        let (kind, namespace) = match (requested.api_version.as_str(), requested.kind.as_str()) {
            ("v1", "Pod") => (&core::pod::KIND, target.namespace.as_str()),
            ("v1", "Secret") => (&core::secret::KIND, target.namespace.as_str()),
            ("v1", "Node") => (&core::node::KIND, ""),
            (version, kind) => {
                let message = format!(
                    "cannot bind token for serviceaccount to object of type {version}, Kind={kind}"
                );
                return Err(Status::bad_request(message));
            }
        };
        let bound_target = Target::object(kind, namespace, requested.name.as_str());
        let object = self.find_or_catch_up(context, &bound_target).await?;
        if !requested.uid.is_empty() && *object.header.uid != *requested.uid {
            let detail = format!(
                "the UID in the bound object reference ({}) does not match the UID in record. The object might have \
                 been deleted and then recreated",
                requested.uid
            );
            return Err(conflict(kind, &requested.name, &detail));
        }
        let reference =
            Reference { name: requested.name.clone(), uid: object.header.uid.to_string() };
        match kind.plural() {
            "pods" => {
                let pod = object.value();
                let account = pod["spec"]["serviceAccountName"].as_str().unwrap_or("default");
                if account != target.name {
                    let message = format!(
                        "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                        target.name
                    );
                    return Err(Status::bad_request(message));
                }
                bound.node = self.node_of_pod(&pod);
                bound.pod = Some(reference);
            }
            "secrets" => bound.secret = Some(reference),
            _ => bound.node = Some(reference),
        }
        Ok(())
    }

    fn node_of_pod(&self, pod: &Value) -> Option<Reference> {
        let name = pod["spec"]["nodeName"].as_str().filter(|name| !name.is_empty())?;
        let node = self.store().snapshot().find(resources::NODES, "", name);
        let uid = node.map_or_else(String::new, |node| node.header.uid.to_string());
        let name = name.to_owned();
        Some(Reference { name, uid })
    }
}

fn parse_spec(request: &Value) -> Result<Spec, Status> {
    let spec = request.get("spec").filter(|spec| !spec.is_null());
    let spec = spec.cloned().map(|mut spec| {
        // Go clients encode an unset slice as null.
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        spec
    });
    let spec = spec.map_or(Ok(Spec::default()), Spec::deserialize);
    spec.map_err(|error| {
        Status::bad_request(format!(
            "TokenRequest in version \"v1\" cannot be handled as a TokenRequest: spec: {error}"
        ))
    })
}

impl Spec {
    fn expiration_s(&self) -> i64 {
        self.expiration_seconds.unwrap_or(DEFAULT_S)
    }

    /// Validates the lifetime, and fills in the defaults.
    fn with_defaults(mut self, audiences: &[String]) -> Result<Self, Status> {
        let expiration_s = self.expiration_s();
        let detail = if expiration_s < MIN_S {
            "may not specify a duration less than 10 minutes"
        } else if expiration_s > MAX_S {
            "may not specify a duration larger than 2^32 seconds"
        } else {
            self.expiration_seconds = Some(expiration_s);
            if self.audiences.is_empty() {
                self.audiences = audiences.to_vec();
            }
            return Ok(self);
        };
        let error = FieldError::invalid("spec.expirationSeconds", expiration_s, detail);
        let group = "authentication.k8s.io";
        Err(invalid_status(group, "TokenRequest", "", &[error]))
    }
}

fn check_type(request: &Value) -> Result<(), Status> {
    let text = |field: &str, otherwise: &'static str| {
        request[field].as_str().filter(|value| !value.is_empty()).unwrap_or(otherwise).to_owned()
    };
    let version = text("apiVersion", "authentication.k8s.io/v1");
    let kind = text("kind", "TokenRequest");
    if request.is_object() && version == "authentication.k8s.io/v1" && kind == "TokenRequest" {
        return Ok(());
    }
    let message = format!(
        "the object provided is unrecognized (must be of type TokenRequest): got {version}, Kind={kind}"
    );
    Err(Status::bad_request(message))
}

fn check_name(target: &Target, request: &Value) -> Result<(), Status> {
    let text = |field: &str| request["metadata"][field].as_str().unwrap_or_default();
    let name = text("name");
    let namespace = text("namespace");
    let refuse = |what: &str, sent: &str, requested: &str| {
        let message = format!(
            "{what} in the request body ({sent:?}) does not match the one of the service account in the URL ({requested:?})"
        );
        Err(Status::new(Reason::BadRequest, message).with_details(Details::default()))
    };
    if !name.is_empty() && name != target.name {
        return refuse("name", name, &target.name);
    }
    if !namespace.is_empty() && namespace != target.namespace {
        return refuse("namespace", namespace, &target.namespace);
    }
    Ok(())
}
