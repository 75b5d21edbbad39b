//! ServiceCIDRs, the networks of service addresses. The one from the cluster's configuration is created again if it is deleted.
//! One with addresses that are in use and in no other ServiceCIDR is only removed after they are released (upstream's
//! `servicecidrs` and `defaultservicecidr` controllers).

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{ServiceCIDR, ServiceCIDRSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::ip::Cidr;
use kontiki_apimachinery::meta::{Meta, metadata_mut, remove_finalizer};
use kontiki_state::Object;
use serde_json::json;

use crate::namespace::set_condition;
use crate::plan::Plan;
use crate::view::{Found, View};
use crate::{Controller, Error, Watch, WorkKey};

const CIDRS: &str = "servicecidrs.networking.k8s.io";
/// The one of the cluster's settings.
const FIRST: &str = "kubernetes";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";

/// The controller.
pub struct ServiceCidrs;

impl Controller for ServiceCidrs {
    fn name(&self) -> &'static str {
        "service-cidr-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: CIDRS,
                map: with_those_that_wait,
            },
            Watch {
                resource: "services",
                map: |view, _| those_that_wait(view),
            },
        ]
    }

    fn initial(&self) -> Vec<WorkKey> {
        vec![WorkKey::new("", FIRST)]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let Some(cidr) = view.get::<ServiceCIDR>("", &key.name)? else {
            if &*key.name == FIRST {
                let networks = view.settings.service_cidr.split(',');
                plan.create(&ServiceCIDR {
                    metadata: ObjectMeta {
                        name: Some(FIRST.into()),
                        ..ObjectMeta::default()
                    },
                    spec: Some(ServiceCIDRSpec {
                        cidrs: Some(networks.map(|it| it.trim().to_owned()).collect()),
                    }),
                    status: None,
                });
            }
            return Ok(plan);
        };
        let is_going = cidr.object.header.deleting;
        let is_needed = !is_going || is_needed(view, &cidr);
        plan.edit(&cidr.object, |value| {
            if !is_needed {
                remove_finalizer(value, FINALIZER);
                return;
            }
            let mut finalizers = Meta::of(value).finalizers();
            if !finalizers.contains(&FINALIZER) && !is_going {
                finalizers.push(FINALIZER);
                let finalizers = json!(finalizers);
                metadata_mut(value).insert("finalizers".into(), finalizers);
            }
            let (status, reason, message) = if is_going { (
                "False",
                "Terminating",
                "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new \
                 ServiceCIDR",
            ) } else { ("True", "", "Kubernetes Service CIDR is ready") };
            set_condition(view, value, "Ready", status, reason, message);
        });
        Ok(plan)
    }
}

fn networks(cidr: &ServiceCIDR) -> Vec<Cidr> {
    let spec = cidr.spec.as_ref();
    let texts = spec
        .into_iter()
        .flat_map(|spec| spec.cidrs.iter().flatten());
    texts.filter_map(|text| Cidr::parse(text)).collect()
}

/// Whether a Service has an address of it that no other has.
fn is_needed(view: &View<'_>, cidr: &Found<ServiceCIDR>) -> bool {
    let own = networks(cidr);
    let others = view.readable::<ServiceCIDR>(None);
    let others = others.iter().filter(|other| !other.object.header.deleting);
    let others: Vec<Cidr> = others.flat_map(|other| networks(other)).collect();
    let has = |networks: &[Cidr], ip: IpAddr| networks.iter().any(|it| it.contains(ip));
    let (services, odd) = view.sift::<Service>(None);
    let ips = services
        .iter()
        .filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref());
    let mut ips = ips.flatten().filter_map(|ip| ip.parse::<IpAddr>().ok());
    // Nobody knows what addresses those have that cannot be read.
    !odd.is_empty() || ips.any(|ip| has(&own, ip) && !has(&others, ip))
}

fn with_those_that_wait(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let mut keys = those_that_wait(view);
    keys.push(WorkKey::of(object));
    keys
}

/// The ServiceCIDRs that are being deleted, usually none.
fn those_that_wait(view: &View<'_>) -> Vec<WorkKey> {
    let all = view.snapshot.list(CIDRS, None, None);
    let waiting = all.filter(|cidr| cidr.header.deleting);
    waiting.map(|cidr| WorkKey::of(&cidr)).collect()
}
