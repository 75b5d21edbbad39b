//! Turns what the proxies have seen into faults of Ingresses and routes. This finds the sites that
//! fail although their objects look healthy, and tells whether visitors notice a known fault.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::accessors::unix_ms;
use kontiki_base::json;
use kontiki_findings::site::{SITE_DEGRADED, SITE_DOWN};
use kontiki_findings::{Cause, ObjectRef, Remedy, Severity};
use kontiki_routes::Backend;
use kontiki_routes::failures::{Failure, Stage};
use kontiki_state::Object;
use serde::Deserialize;

use super::endpoints::{Behind, Endpoints, SCALED_TO_ZERO};
use super::faults::Fault;
use crate::Input;
use crate::facts::SiteFailure;

/// Error responses only count if they have gone on for this long. A short burst of errors with no
/// visitors after it would otherwise look like a lasting failure.
const MIN_SPAN_S: u64 = 40;
/// How many error responses count as a failure, if they are for several paths or for `/`.
const MIN_BROAD_ERRORS: u64 = 3;
/// How many count as a failure if they are all for one other path. This is more than a visitor who
/// follows a broken link will try.
const MIN_ERRORS_OF_ONE_PATH: u64 = 10;
const MAX_NAMED_NODES: usize = 3;

/// Adds the faults that the proxies have seen to `faults`, which has the faults that the objects
/// show. `backends` has each backend of the object, with the sites that it serves.
pub(super) fn add_faults(
    input: &Input<'_>,
    object: &Object,
    site: &ObjectRef,
    backends: &[(Backend, Vec<String>)],
    endpoints: &mut Endpoints<'_>,
    faults: &mut Vec<Fault>,
) {
    let facts = &input.facts.sites;
    let diagnosis = facts.diagnoses.get(site);
    let mut by_sites = BTreeMap::<&[String], Vec<&SiteFailure>>::new();
    for seen in facts.failures.get(site).into_iter().flatten() {
        by_sites.entry(&seen.failure.sites).or_default().push(seen);
    }
    for (sites, mut seen) in by_sites {
        seen.retain(|it| is_certain(&it.failure, diagnosis));
        // Describe the failure of the node that has had the most visitors.
        let Some(worst) = seen.iter().copied().max_by_key(|it| it.failure.n_failed) else {
            continue;
        };
        let own = backends_of(sites, backends);
        let sites = if sites.is_empty() { vec![site.to_string()] } else { sites.to_vec() };
        let since_ms = seen.iter().map(|it| it.since_ms).min().unwrap_or(worst.since_ms);
        // A proxy knows a site by its name, so it may remember failures of a deleted predecessor.
        // They must not shorten the hold, during which the pods of a restored site start.
        let since_ms = since_ms.max(created_ms(object, input.now_ms).unwrap_or(0));
        let has_worked = seen.iter().any(|it| it.failure.has_worked);
        if worst.failure.stage == Stage::Endpoints {
            let is_about_own =
                |it: &&mut Fault| it.backend.as_ref().is_some_and(|it| own.contains(&it));
            if let Some(known) = faults.iter_mut().find(is_about_own) {
                if has_worked || known.reason == SCALED_TO_ZERO {
                    *known = with_visitors(known.clone(), sites, since_ms);
                }
                continue;
            }
            // A site that has never worked is still starting. If that takes too long, the check of
            // its workload reports it.
            if !has_worked || own.iter().all(|it| endpoints.is_ready(it)) {
                continue;
            }
        }
        let behind = own.first().map(|it| endpoints.behind(it, worst.failure.pod));
        let behind = behind.unwrap_or_default();
        let is_on_some_nodes = worst.failure.stage == Stage::Connection
            && facts.probing_nodes.iter().any(|node| seen.iter().all(|it| it.node != *node));
        let is_partial = is_on_some_nodes || seen.iter().any(|it| it.failure.is_partial);
        let reason = if is_partial { SITE_DEGRADED } else { SITE_DOWN };
        let mut cause = describe(&seen, &worst.failure, is_on_some_nodes);
        if let Some(diagnosis) = diagnosis {
            cause = format!("{cause} {}", diagnosis.text());
        }
        let mut fault = Fault::new(reason, cause, "");
        fault.remedy = remedy(&worst.failure, diagnosis, &behind);
        fault.sites = sites;
        fault.since_ms = since_ms;
        fault.variant = variant(&worst.failure).to_owned();
        fault.caused_by = behind.suspect.or_else(|| endpoints.network_suspect(&seen));
        fault.log_source = behind.log_source.filter(|it| it.0 == site.namespace).map(|it| it.1);
        fault.shared = own.first().map(|it| format!("requests to {}/{}", it.namespace, it.service));
        if seen.iter().all(|it| it.failure.n_failed == 0) {
            fault.hold = reason.hold.max(allowance(diagnosis, since_ms));
        }
        faults.push(fault);
    }
}

/// When an Ingress or a route was created. A time in the future comes from a wrong clock, and is
/// ignored.
fn created_ms(object: &Object, now_ms: u64) -> Option<u64> {
    #[derive(Deserialize)]
    struct Site {
        metadata: ObjectMeta,
    }
    let site = json::from_slice::<Site>(&object.bytes()).ok()?;
    unix_ms(site.metadata.creation_timestamp.as_ref()).filter(|it| *it <= now_ms)
}

/// Whether a failure shows that the site fails, as opposed to one URL or a few requests.
fn is_certain(failure: &Failure, diagnosis: Option<&Cause>) -> bool {
    let min_errors = if failure.is_broad { MIN_BROAD_ERRORS } else { MIN_ERRORS_OF_ONE_PATH };
    failure.stage != Stage::Response
        || failure.n_failed >= min_errors && failure.span_s >= MIN_SPAN_S
        || diagnosis.is_some() && !failure.is_partial
}

/// The backends that serve these sites. The paths of a route's rules are not known here, so all
/// backends count if none has these exact sites.
fn backends_of<'a>(sites: &[String], all: &'a [(Backend, Vec<String>)]) -> Vec<&'a Backend> {
    let own = Vec::from_iter(all.iter().filter(|it| it.1 == sites).map(|it| &it.0));
    if own.is_empty() { all.iter().map(|it| &it.0).collect() } else { own }
}

/// Makes a fault urgent, because requests fail.
fn with_visitors(fault: Fault, sites: Vec<String>, since_ms: u64) -> Fault {
    Fault { severity: Severity::Error, hold: SITE_DOWN.hold, sites, since_ms, ..fault }
}

/// How long after `since_ms` the diagnosed state is still normal, such as for a starting program.
fn allowance(diagnosis: Option<&Cause>, since_ms: u64) -> Duration {
    let until_ms = diagnosis.map_or(0, |it| it.since_ms.saturating_add(it.allowance_ms));
    Duration::from_millis(until_ms.saturating_sub(since_ms))
}

/// Groups the errors that one fault can give in turn.
fn variant(failure: &Failure) -> &str {
    match (failure.stage, failure.cause.as_str()) {
        (Stage::Endpoints, _) => "endpoints",
        (Stage::Connection, "connect_refused") => "refused",
        (Stage::Connection, _) => "unreachable",
        (Stage::Response, "pod") => "status",
        (Stage::Response, _) => "response",
    }
}

fn describe(seen: &[&SiteFailure], worst: &Failure, is_on_some_nodes: bool) -> String {
    let n_failed = seen.iter().fold(0, |sum: u64, it| sum.saturating_add(it.failure.n_failed));
    let error = &worst.error;
    let mut text = match n_failed {
        0 => format!("the proxy cannot connect to the pods: {error}."),
        1 => format!("a request has failed: {error}."),
        _ if worst.is_partial => {
            format!("a large share of the requests fails, {n_failed} so far: {error}.")
        }
        _ => format!("the last {n_failed} requests have failed: {error}."),
    };
    if is_on_some_nodes {
        let nodes = BTreeSet::from_iter(seen.iter().map(|it| &*it.node));
        let named = Vec::from_iter(nodes.iter().copied().take(MAX_NAMED_NODES)).join(", ");
        let more = if nodes.len() > MAX_NAMED_NODES { " and others" } else { "" };
        text += &format!(" This affects the visitors who arrive at {named}{more}.");
    }
    text
}

fn remedy(failure: &Failure, diagnosis: Option<&Cause>, behind: &Behind) -> Remedy {
    let diagnosed = diagnosis.and_then(|it| it.remedy.clone());
    let general = match (failure.stage, &behind.workload) {
        (Stage::Connection, _) if diagnosed.is_some() => None,
        (Stage::Connection, _) => Some(
            "Make the program listen on the Service's `targetPort`, and let the nodes reach each \
             other's pods. See `kontiki help operate/firewalls`."
                .to_owned(),
        ),
        (_, Some(workload)) => {
            // The commands need no quoting, because these names cannot contain shell
            // metacharacters.
            let kind = workload.kind.to_lowercase();
            let target = format!("-n {} {kind}/{}", workload.namespace, workload.name);
            Some(format!(
                "If this began with a new version, go back with `kubectl rollout undo {target}`, \
                 or with `kontiki compose undo` for a Compose project. If the program is stuck, \
                 run `kubectl rollout restart {target}`. Otherwise fix the error that `kubectl \
                 logs {target}` shows."
            ))
        }
        (_, None) => Some("Fix or restart the program behind the Service.".to_owned()),
    };
    // Neither a rollback nor a restart helps a program that may not reach what it depends on.
    let policy = match (failure.stage, &behind.egress_policy) {
        (Stage::Response, Some(name)) => Some(format!(
            "NetworkPolicy {name} limits the pods' outgoing connections. If the program cannot \
             reach a Service, allow the Service's `targetPort` in that policy."
        )),
        _ => None,
    };
    let text = Vec::from_iter(diagnosed.into_iter().chain(policy).chain(general)).join(" ");
    Remedy { text, command: diagnosis.and_then(|it| it.command.clone()) }
}
