//! Collects all problems of an Ingress: the problems found while translating it, and problems with
//! the class, Services and certificates that it refers to.

use k8s_openapi::api::networking::v1::Ingress;

use super::{
    Resolver, backend, certificates, claim, class_of, default_backend, namespace, paths,
    spec_rules, translate,
};
use crate::problem::quote;
use crate::{Backend, Host, Port, Problem, ProblemKind, certificate, issuance};

/// The problems of an Ingress, the most severe first. The Ingresses of other controllers have no
/// problems.
pub fn problems(ingress: &Ingress, resolver: &dyn Resolver) -> Vec<Problem> {
    let Some(claim) = claim(ingress, resolver) else {
        return Vec::from_iter(class_problem(class_of(ingress), resolver));
    };
    let translation = translate(ingress, claim, resolver);
    let mut problems = translation.problems;
    let backends = translation.routes.backends();
    problems.extend(backends.filter_map(|backend| backend_problem(backend, resolver)));
    for (name, hosts) in certificates(ingress) {
        problems.extend(check_certificate(ingress, name, &hosts, resolver));
    }
    problems.sort_by(|one, two| (one.kind, &one.message).cmp(&(two.kind, &two.message)));
    problems.dedup();
    problems
}

/// The names of the Services that an Ingress's rules refer to.
pub fn services(ingress: &Ingress) -> impl Iterator<Item = String> {
    spec_rules(ingress)
        .flat_map(paths)
        .map(|it| &it.backend)
        .chain(default_backend(ingress))
        .map(|it| backend("", it).service)
}

/// Explains why Kontiki does not serve an Ingress. `None` if the class belongs to another
/// controller.
pub fn class_problem(class: Option<&str>, resolver: &dyn Resolver) -> Option<Problem> {
    let cause = match class {
        Some(name) if resolver.ingress_class(name).is_some() => return None,
        Some(name) => format!("the IngressClass {} does not exist", quote(name)),
        None => "it has no class".to_owned(),
    };
    let message = format!(
        "Kontiki does not serve this Ingress, because {cause}. Set spec.ingressClassName to {}.",
        super::CLASS
    );
    Some(Problem::new(ProblemKind::NotServed, message))
}

/// The problem of a backend whose Service or port is missing or unsupported.
pub fn backend_problem(backend: &Backend, resolver: &dyn Resolver) -> Option<Problem> {
    let invalid = |message: String| Some(Problem::new(ProblemKind::InvalidReference, message));
    if backend.service.is_empty() {
        return invalid("resource backends are not supported: expected a Service".to_owned());
    }
    let name = format!("Service {}/{}", backend.namespace, backend.service);
    let Some(service) = resolver.service(&backend.namespace, &backend.service) else {
        let message = format!("{name} does not exist");
        return Some(Problem::new(ProblemKind::Missing, message));
    };
    let spec = service.spec.as_ref()?;
    if spec.type_.as_deref() == Some("ExternalName") {
        return invalid(format!(
            "{name} is of type ExternalName, which is not supported as a backend. Use a Service \
             with an EndpointSlice instead."
        ));
    }
    let mut ports = spec.ports.iter().flatten();
    match &backend.port {
        Port::Number(number) if !ports.any(|it| it.port == *number) => {
            invalid(format!("{name} has no port {number}"))
        }
        Port::Name(port) if !ports.any(|it| it.name.as_ref() == Some(port)) => {
            invalid(format!("{name} has no port named {port}"))
        }
        _ => None,
    }
}

fn check_certificate(
    ingress: &Ingress,
    name: &str,
    hosts: &[Host],
    resolver: &dyn Resolver,
) -> Option<Problem> {
    if let Some(parsed) = resolver.certificate(namespace(ingress), name) {
        return certificate::problem(name, &parsed, hosts);
    }
    // The issuer reports on the Secrets that it is responsible for.
    let metadata = &ingress.metadata;
    let is_left_alone = issuance::opts_out(metadata) || issuance::names_other_issuer(metadata);
    if resolver.has_issuer() && !is_left_alone && hosts != [Host::Any] {
        return None;
    }
    // `kontiki compose` recognizes this warning by the words around the semicolon, also in older
    // releases, so these words must stay.
    let message = format!(
        "the TLS Secret {name} does not exist; until it does, HTTPS needs a default certificate"
    );
    Some(Problem::new(ProblemKind::InvalidReference, message))
}
