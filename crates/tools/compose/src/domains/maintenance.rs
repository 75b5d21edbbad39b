//! Implements the key `x-maintenance`, and `kontiki compose maintenance`.
//!
//! The page and its switch are annotations of a service's Ingress. `up` applies the page. The
//! switch has a field manager of its own, so a release leaves it as it is.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_client::https::Response;
use kontiki_client::typed::{self, Decode as _};
use kontiki_io::output;
use kontiki_routes::ingress::maintenance::{DEFAULT_PAGE, PAGE, RETRY_AFTER, SWITCH, is_on};
use serde_json::{Value, json};

use super::objects::{is_redirect, paths};
use crate::cluster::{Cluster, Existing, is_named};
use crate::fields::{label, set_annotation};
use crate::mapping::Mapping;
use crate::names::{NAME, kind_of};

pub const KEY: &str = "x-maintenance";
const FIELDS: [&str; 3] = ["file", "content", "retry_after"];
/// The page has to fit into an annotation, and all annotations of an object may have 256 KiB.
const MAX_PAGE_BYTES: usize = 128 << 10;
const FIELD_MANAGER: &str = "kontiki-maintenance";

/// The maintenance page of a service, as its Compose file declares it.
#[derive(Debug, Clone)]
pub struct Page {
    html: String,
    retry_after_seconds: Option<i64>,
}

impl Page {
    /// Consumes `x-maintenance`, which is the path of a file or a mapping of [`FIELDS`]. A file
    /// that cannot be read is added to `missing`, because only `up` needs it.
    pub fn take(service: &mut Mapping<'_>, missing: &mut Vec<String>) -> Result<Option<Self>> {
        let fields = match service.take(KEY) {
            None => return Ok(None),
            Some(fields @ Value::Object(_)) => fields,
            Some(Value::String(file)) => json!({"file": file}),
            Some(_) => bail!(
                "{}: expected the path of an HTML file. To switch the page on or off, run \
                 `kontiki compose maintenance`.",
                service.path(KEY)
            ),
        };
        let place = service.path(KEY);
        let mut keys = Mapping::new(&place, fields, service.warnings)?;
        keys.allow_only(&FIELDS)?;
        let retry_after_seconds = keys.seconds("retry_after")?;
        ensure!(
            retry_after_seconds != Some(0),
            "{place}.retry_after: expected a positive duration"
        );
        let bytes = match (keys.text("file")?, keys.text("content")?) {
            (Some(_), Some(_)) => bail!("{place}: give either `file` or `content`"),
            (Some(path), None) => match read(&path) {
                Ok(bytes) => bytes,
                Err(error) => {
                    missing.push(format!("{place}: cannot read {path}: {error}"));
                    return Ok(None);
                }
            },
            (None, content) => content.unwrap_or_else(|| DEFAULT_PAGE.to_owned()).into_bytes(),
        };
        Ok(Some(Self { html: decode(bytes).context(place)?, retry_after_seconds }))
    }

    pub(super) fn annotate(&self, ingress: &mut ObjectMeta) {
        set_annotation(ingress, PAGE, &self.html);
        if let Some(seconds) = self.retry_after_seconds {
            set_annotation(ingress, RETRY_AFTER, &seconds.to_string());
        }
    }
}

/// Reads a page, but no more of it than shows that it is too large.
fn read(path: &str) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_PAGE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn decode(bytes: Vec<u8>) -> Result<String> {
    ensure!(
        bytes.len() <= MAX_PAGE_BYTES,
        "the page is larger than {} KiB. Load its images from another site.",
        MAX_PAGE_BYTES >> 10
    );
    let html = String::from_utf8(bytes).context("the page is not saved as UTF-8")?;
    let html = html.trim_start_matches('\u{feff}');
    ensure!(!html.trim().is_empty(), "the page is empty");
    Ok(html.to_owned())
}

#[derive(Debug, clap::Args)]
pub(crate) struct MaintenanceArgs {
    /// Whether visitors get the maintenance page [default: only print the current state]
    pub state: Option<State>,
    /// Services to switch [default: all that have a domain]
    services: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum State {
    On,
    Off,
}

pub(crate) async fn run(cluster: &Cluster, args: &MaintenanceArgs) -> Result<()> {
    let ingresses = select(cluster, &args.services)?;
    if args.state == Some(State::On)
        && let Some(ingress) = ingresses.first()
    {
        check_support(cluster, ingress).await?;
    }
    for mut ingress in ingresses {
        if let Some(state) = args.state {
            let value = (state == State::On).then_some("true");
            let switched = switch(cluster, &ingress, value, "").await?.decode();
            ingress =
                switched.with_context(|| format!("failed to switch {}", service(&ingress)))?;
        }
        let state = if is_on(&ingress) { "on" } else { "off" };
        let urls =
            Vec::from_iter(paths(&ingress).map(|(host, path)| format!("https://{host}{path}")));
        let line = format!("{}: maintenance is {state} at {}", service(&ingress), urls.join(", "));
        println!("{}", output::single_line(&line));
    }
    Ok(())
}

fn service(ingress: &Ingress) -> &str {
    label(&ingress.metadata, NAME)
}

/// The project's Ingresses that lead to pods.
fn stored(existing: &Existing) -> Result<Vec<Ingress>> {
    let objects = existing.own.iter().filter(|it| kind_of(it) == "Ingress");
    let mut ingresses = objects.map(Ingress::decode).collect::<Result<Vec<_>>>()?;
    ingresses.retain(|it| !is_redirect(it));
    Ok(ingresses)
}

/// The Ingresses of these services, or of all services if none is named.
fn select(cluster: &Cluster, services: &[String]) -> Result<Vec<Ingress>> {
    cluster.check_services(services)?;
    let mut ingresses = stored(&cluster.existing)?;
    for name in services {
        ensure!(
            ingresses.iter().any(|it| is_named(service(it), name)),
            "service {name} has no domain, so it has no maintenance page"
        );
    }
    ensure!(
        !ingresses.is_empty(),
        "project {} has no service with `x-domain` in namespace {}, or you may not list Ingresses",
        cluster.project,
        cluster.namespace
    );
    ingresses.retain(|it| {
        services.is_empty() || services.iter().any(|name| is_named(service(it), name))
    });
    Ok(ingresses)
}

/// Sets the switch of an Ingress, or removes it.
async fn switch(
    cluster: &Cluster,
    ingress: &Ingress,
    value: Option<&str>,
    query: &str,
) -> Result<Response> {
    let path = cluster.path(&json!(ingress))?;
    let path = format!("{path}?fieldManager={FIELD_MANAGER}{query}");
    let patch = json!({"metadata": {"annotations": {SWITCH: value}}});
    cluster.objects.send("PATCH", &path, Some(&patch)).await
}

/// Fails if the cluster would store the switch and ignore it. A control plane that knows the switch
/// warns about an invalid value.
async fn check_support(cluster: &Cluster, ingress: &Ingress) -> Result<()> {
    let response = switch(cluster, ingress, Some("probe"), "&dryRun=All").await?;
    response
        .check()
        .with_context(|| format!("cannot change Ingress {}", typed::name_of(ingress)))?;
    ensure!(
        response.warnings.iter().any(|it| it.contains(SWITCH)),
        "this cluster cannot show a maintenance page, because it is of an earlier release, or does \
         not serve its Ingresses itself. See `kontiki help operate/upgrade`."
    );
    Ok(())
}

/// Switches maintenance on for a new Ingress that takes over a URL which is under maintenance, as
/// happens when a service is renamed. Call this for each object that `up` has applied.
pub(crate) async fn inherit(cluster: &Cluster, applied: &Value) -> Result<()> {
    if kind_of(applied) != "Ingress" {
        return Ok(());
    }
    let ingress = Ingress::decode(applied)?;
    if takes_over_maintenance(&ingress, &stored(&cluster.existing)?) {
        switch(cluster, &ingress, Some("true"), "").await?.check()?;
    }
    Ok(())
}

fn takes_over_maintenance(ingress: &Ingress, earlier: &[Ingress]) -> bool {
    let is_new = earlier.iter().all(|it| typed::name_of(it) != typed::name_of(ingress));
    let closed = BTreeSet::from_iter(earlier.iter().filter(|it| is_on(it)).flat_map(paths));
    is_new && !is_redirect(ingress) && paths(ingress).any(|it| closed.contains(&it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{converted, refusal};

    fn file(service: &str, keys: &str) -> String {
        format!("services: {{{service}: {{image: a, restart: always, {keys}}}}}")
    }

    fn ingress(service: &str, keys: &str) -> Ingress {
        converted(&file(service, keys)).0.services[0].domain.as_ref().unwrap().ingress()
    }

    #[test]
    fn page_goes_into_the_ingress_without_the_switch() {
        let annotations = |value: &str| {
            let ingress = ingress("web", &format!("x-domain: a.io, x-maintenance: {value}"));
            let all = json!(ingress.metadata.annotations);
            json!([all[PAGE], all[RETRY_AFTER], all[SWITCH]])
        };
        assert_eq!(annotations("{content: soon, retry_after: 1h}"), json!(["soon", "3600", null]));
        assert_eq!(annotations("{}"), json!([DEFAULT_PAGE, null, null]));
        let page = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&page, "\u{feff}<p>später\r\n").unwrap();
        let path = page.path().display().to_string();
        assert_eq!(annotations(&path), json!(["<p>später\r\n", null, null]));
    }

    #[test]
    fn mistakes_are_named() {
        let with = |value: &str| file("web", &format!("x-domain: a.io, x-maintenance: {value}"));
        for (value, expected) in [
            ("true", "kontiki compose maintenance"),
            ("{page: a}", "expected file, content or retry_after"),
            ("{file: a, content: a}", "either"),
            ("{content: ' '}", "is empty"),
            ("{retry_after: 60}", "expected a unit"),
            ("/dev/zero", "larger than 128 KiB"),
        ] {
            let error = refusal(&with(value));
            assert!(error.starts_with("services.web.x-maintenance"), "{error}");
            assert!(error.contains(expected), "{error}");
        }
        assert!(decode(vec![0xff, 0xfe, b'a', 0]).unwrap_err().to_string().contains("UTF-8"));
        let missing = converted(&with("./gone.html")).0.missing;
        assert!(missing[0].contains("/shop/gone.html"), "{missing:?}");
        let (_, notes) = converted(&file("web", "x-maintenance: {}"));
        assert!(notes[0].contains("has no `x-domain`"), "{notes:?}");
    }

    #[test]
    fn renamed_service_stays_under_maintenance() {
        let mut old = ingress("web", "x-domain: a.io");
        let renamed = ingress("app", "x-domain: a.io");
        assert!(!takes_over_maintenance(&renamed, std::slice::from_ref(&old)));
        set_annotation(&mut old.metadata, SWITCH, "true");
        let earlier = [old];
        assert!(takes_over_maintenance(&renamed, &earlier));
        assert!(!takes_over_maintenance(&earlier[0], &earlier));
        let other = ingress("api", "x-domain: {name: a.io, path: /api}");
        assert!(!takes_over_maintenance(&other, &earlier));
    }
}
