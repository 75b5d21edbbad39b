//! ServiceCIDRs, the networks of service addresses. The one from the cluster's configuration is
//! created again if it is deleted. One with addresses that are in use and in no other ServiceCIDR
//! is only removed after they are released (upstream's `servicecidrs` and `defaultservicecidr`
//! controllers).

use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::{ServiceCIDR, ServiceCIDRSpec};
use kontiki_apimachinery::ip::parse_cidr;
use kontiki_apimachinery::meta::{Meta, metadata_mut, remove_finalizer};
use kontiki_base::resources::{SERVICE_CIDRS, SERVICES};
use serde_json::json;

use crate::framework::conditions::set_condition;
use crate::framework::prelude::*;

/// The name of the ServiceCIDR that is created from the cluster's settings.
const DEFAULT_NAME: &str = "kubernetes";
const STILL_IN_USE: &str = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";

pub struct ServiceCidrs;

impl Controller for ServiceCidrs {
    fn name(&self) -> &'static str {
        "service-cidr-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            SERVICE_CIDRS => with_terminating_cidrs,
            SERVICES => |view, _| terminating_cidrs(view),
        ]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::new("", DEFAULT_NAME)]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(cidr) = view.get::<ServiceCIDR>("", &key.name)? else {
            if &*key.name == DEFAULT_NAME {
                let networks = view.settings.service_cidr.networks();
                plan.create(&ServiceCIDR {
                    metadata: ObjectMeta {
                        name: Some(DEFAULT_NAME.into()),
                        ..ObjectMeta::default()
                    },
                    spec: Some(ServiceCIDRSpec {
                        cidrs: Some(networks.map(|network| network.to_string()).collect()),
                    }),
                    status: None,
                });
            }
            return Ok(plan);
        };
        let is_deleting = cidr.object.header.deleting;
        let is_needed = !is_deleting || is_needed(view, &cidr);
        plan.edit(&cidr.object, |value| {
            if !is_needed {
                remove_finalizer(value, FINALIZER);
                return;
            }
            let mut finalizers = Meta::new(value).finalizers();
            if !finalizers.contains(&FINALIZER) && !is_deleting {
                finalizers.push(FINALIZER);
                let finalizers = json!(finalizers);
                metadata_mut(value).insert("finalizers".into(), finalizers);
            }
            let (status, reason, message) = if is_deleting {
                ("False", "Terminating", STILL_IN_USE)
            } else {
                ("True", "", "Kubernetes Service CIDR is ready")
            };
            set_condition(view, value, "Ready", status, reason, message);
        });
        Ok(plan)
    }
}

fn networks(cidr: &ServiceCIDR) -> Vec<IpNet> {
    let spec = cidr.spec.as_ref();
    let texts = spec.into_iter().flat_map(|spec| spec.cidrs.iter().flatten());
    texts.filter_map(|text| parse_cidr(text)).collect()
}

/// Whether a Service has an address that lies in this ServiceCIDR and in no other.
fn is_needed(view: &View<'_>, cidr: &Stored<ServiceCIDR>) -> bool {
    let own = networks(cidr);
    let others = view.list_decodable::<ServiceCIDR>(None);
    let others = others.iter().filter(|other| !other.object.header.deleting);
    let others: Vec<IpNet> = others.flat_map(|other| networks(other)).collect();
    let has = |networks: &[IpNet], ip: IpAddr| networks.iter().any(|it| it.contains(&ip));
    let (services, undecodable) = view.list_with_undecodable::<Service>(None);
    let ips = services.iter().filter_map(|service| service.spec.as_ref()?.cluster_ips.as_ref());
    let mut ips = ips.flatten().filter_map(|ip| ip.parse::<IpAddr>().ok());
    // An undecodable Service may have any address.
    !undecodable.is_empty() || ips.any(|ip| has(&own, ip) && !has(&others, ip))
}

fn with_terminating_cidrs(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let mut keys = terminating_cidrs(view);
    keys.push(WorkKey::for_object(object));
    keys
}

/// The ServiceCIDRs that are being deleted, usually none.
fn terminating_cidrs(view: &View<'_>) -> Vec<WorkKey> {
    let all = view.snapshot.list(SERVICE_CIDRS, None, None);
    all.filter(|cidr| cidr.header.deleting).map(|cidr| WorkKey::for_object(&cidr)).collect()
}
