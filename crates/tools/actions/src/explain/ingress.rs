//! Why an Ingress does not answer: no controller serves its class, it asks for something that it cannot get, or one of its
//! Services has no endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_client::json::{items, text};
use kontiki_routes::ingress::{self, Resolver};
use kontiki_routes::{NODE_LABEL, ProblemKind};
use serde::Deserialize as _;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::reader::{Lookup, Reader, core, name_of, namespace_of};
use super::{Cause, Explanation, service};

const CLASSES: &str = "/apis/networking.k8s.io/v1/ingressclasses";

pub async fn explain(reader: &Reader<'_>, object: &Value) -> Result<Explanation> {
    let ingress = Ingress::deserialize(object).context("the server returned an invalid Ingress")?;
    let name = name_of(object);
    let references = References::read(reader, namespace_of(object), &ingress).await;
    let addresses = items(&object["status"]["loadBalancer"]["ingress"]).iter();
    let addresses = addresses.map(|it| it["ip"].as_str().unwrap_or(text(&it["hostname"])));
    let addresses = Vec::from_iter(addresses).join(", ");

    let mut causes = Vec::new();
    let mut ignored = Vec::new();
    if references.is_complete {
        if addresses.is_empty() {
            causes.extend(no_address(name, &ingress, &references));
        }
        for problem in ingress::problems(&ingress, &references) {
            match problem.kind {
                ProblemKind::Ignored => ignored.push(Cause::new(problem.message)),
                _ => causes.push(Cause::new(problem.message)),
            }
        }
    } else {
        // The control plane reports the same problems as events, although these outlast their cause.
        let events = reader.events(object).await;
        let warnings = events.iter().filter(|it| it["type"] == "Warning");
        causes.extend(warnings.map(|it| Cause::new(text(&it["message"]))));
    }
    for (backend, service) in &references.services {
        let found = service::explain(reader, service).await?.causes;
        let detail = format!("Service {backend} is a backend of the Ingress.");
        causes.extend(found.into_iter().map(|cause| cause.detail(&detail)));
    }
    causes.extend(ignored);
    let state = match addresses.as_str() {
        "" => format!("ingresses/{name} has no address"),
        _ => format!("ingresses/{name} is served at {addresses}"),
    };
    Ok(Explanation::of_state(state, causes))
}

/// `None` if the Ingress has no valid class, which is among its problems.
fn no_address(name: &str, ingress: &Ingress, references: &References) -> Option<Cause> {
    if ingress::claim(ingress, references).is_some() {
        return Some(Cause::new(format!("No node serves Ingress {name} yet.")).remedy(format!(
            "Check that a node is ready, is not excluded by the label {NODE_LABEL}, and has its ports 80 and 443 free."
        )));
    }
    let class = references.classes.get(ingress::class_of(ingress)?)?;
    let controller = text(&class["spec"]["controller"]);
    let summary = format!(
        "Ingress {name} belongs to the controller {controller}, which has not given it an address."
    );
    Some(Cause::new(summary).remedy("Check that this controller is running."))
}

/// The objects that an Ingress refers to, by name.
#[derive(Default)]
struct References {
    classes: BTreeMap<String, Value>,
    secrets: BTreeMap<String, Value>,
    services: BTreeMap<String, Value>,
    /// Whether all of them could be read. Otherwise an object that is absent here may still exist.
    is_complete: bool,
}

impl References {
    async fn read(reader: &Reader<'_>, namespace: &str, ingress: &Ingress) -> Self {
        let classes = reader.list(CLASSES, "").await;
        let mut references = Self { is_complete: classes.is_some(), ..Self::default() };
        for class in classes.unwrap_or_default() {
            references.classes.insert(name_of(&class).to_owned(), class);
        }
        let certificates = ingress::certificates(ingress).into_iter().map(|it| it.0);
        let secrets = BTreeSet::from_iter(
            certificates.chain(ingress::auth_secret(ingress)).map(str::to_owned),
        );
        let services =
            BTreeSet::from_iter(ingress::services(ingress).filter(|name| !name.is_empty()));
        for (plural, names, found) in [
            ("secrets", secrets, &mut references.secrets),
            ("services", services, &mut references.services),
        ] {
            for name in names {
                match reader.get(&core(namespace, plural), &name).await {
                    Lookup::Found(object) => drop(found.insert(name, object)),
                    Lookup::Missing => {}
                    Lookup::Unknown => references.is_complete = false,
                }
            }
        }
        references
    }
}

fn typed<T: DeserializeOwned>(object: Option<&Value>) -> Option<Arc<T>> {
    T::deserialize(object?).ok().map(Arc::new)
}

impl Resolver for References {
    fn ingress_class(&self, name: &str) -> Option<Arc<IngressClass>> {
        typed(self.classes.get(name))
    }

    fn secret(&self, _namespace: &str, name: &str) -> Option<Arc<Secret>> {
        typed(self.secrets.get(name))
    }

    fn service(&self, _namespace: &str, name: &str) -> Option<Arc<Service>> {
        typed(self.services.get(name))
    }
}
