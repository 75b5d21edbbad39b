//! Assigns addresses to Services of type LoadBalancer. If the cluster has an address pool, also
//! assigns addresses to Ingresses and Gateways.
//!
//! Without a pool, Services are reachable at the nodes' addresses (`node_addresses`). With a pool,
//! each Service and each Gateway gets its own address (`allocator`), and all Ingresses share one.
//! An object keeps the addresses that its status lists.
//!
//! - `ports` decides which Service gets a port of a shared address.
//! - `record` tells the nodes which addresses to hold.
//! - `allocations` remembers which object has had which address.
//! - `floating_ips` chooses the node that holds each floating IP. For all other addresses, the
//!   nodes elect the holder themselves.

mod allocations;
mod allocator;
mod floating_ips;
mod node_addresses;
mod ports;
mod proxies;
pub(crate) mod record;
mod service;

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Node, Service};
use kontiki_base::resources::{
    CONFIG_MAPS, CONFIGURATIONS, ENDPOINT_SLICES, INGRESS_CLASSES, INGRESSES, NODES, SERVICES,
};
use kontiki_queries::{cluster_settings, is_cluster_settings, is_pool_addresses};
use kontiki_routes::gateway::{CLASSES, GATEWAYS, LISTENER_SETS};

use self::allocations::{Allocations, allocations_key};
use self::allocator::Allocator;
use self::floating_ips::changes_cordon;
use self::node_addresses::NodeAddresses;
use self::ports::{PortArbiter, Ports};
use self::proxies::Proxies;
use self::record::{DIRECTORY, Directory, Record};
use self::service::{Balancer, has_addresses, is_local, set_status, status_addresses};
use crate::framework::nodes::changes_reachability;
use crate::framework::prelude::*;
use crate::network::service_endpoints::SERVICE_NAME;
use crate::network::status_owner::other_status_manager;

/// The indexed field with a Service's type, and the value that this controller looks for.
const TYPE: &str = "spec.type";
const LOAD_BALANCER: &str = "LoadBalancer";
/// The path of the addresses in the status of a Service or an Ingress.
const STATUS_FIELDS: [&str; 2] = ["loadBalancer", "ingress"];

/// Has a single work key, so that no address or port is given out twice. A Service of another type
/// is reconciled under its own key while it still has addresses.
pub struct LoadBalancer;

impl Controller for LoadBalancer {
    fn name(&self) -> &'static str {
        "service-lb-controller"
    }

    fn routes_traffic(&self) -> bool {
        true
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            SERVICES => if_load_balancer,
            ENDPOINT_SLICES => if_local_service,
            NODES if changes_reachability => singleton_key,
            NODES if changes_cordon => floating_ips::if_any,
            INGRESSES => singleton_key,
            INGRESS_CLASSES => singleton_key,
            GATEWAYS => singleton_key,
            LISTENER_SETS => singleton_key,
            CLASSES => singleton_key,
            CONFIG_MAPS => if_settings_or_record,
            CONFIGURATIONS => if_directory,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if *key != WorkKey::singleton() {
            if let Some(service) = view.get::<Service>(&key.namespace, &key.name)?
                && !is_load_balancer(&service.object)
            {
                clear_own_status(&mut plan, &service.object);
            }
            return Ok(plan);
        }
        let settings = cluster_settings(view.snapshot);
        let old = Record::read(view.snapshot);
        let services = Services::read(view, &mut plan);
        let mut allocations = Allocations::read(view.snapshot);
        if services.ours.is_empty() && settings.address_pool.is_empty() {
            let allocator = Allocator::for_cluster(view, &settings.address_pool, &[]);
            allocations.update(&[], &allocator, view.now_ms);
            allocations.write(view.snapshot, &mut plan);
            Record::default().write(view.snapshot, &mut plan);
            return Ok(plan);
        }
        let nodes = view.list_decodable::<Node>(None);
        let directory = Directory::read(view);
        let mut allocator = Allocator::for_cluster(view, &settings.address_pool, &nodes);
        let mut proxies = Proxies::read(view, &allocator, &old, directory.virtual_ip());
        let mut balancers: Vec<Balancer> =
            services.ours.into_iter().map(|it| Balancer::new(it, &allocator)).collect();
        balancers.sort_by(|a, b| a.request.age.cmp(&b.request.age));
        let of_gateways = proxies.gateways.iter_mut().map(|it| &mut it.request);
        let mut requests = vec![&mut proxies.shared];
        requests.extend(balancers.iter_mut().map(|it| &mut it.request).chain(of_gateways));
        allocations.recall(&mut requests, view.now_ms);
        if let [shared, others @ ..] = &mut requests[..] {
            let others = others.iter_mut().map(|it| &mut **it).collect();
            allocator.assign(shared, others, directory.virtual_ip(), &services.reserved);
        }
        allocations.update(&requests, &allocator, view.now_ms);

        let mut arbiter = PortArbiter::new(view, &directory, &proxies, &services.undecodable);
        let holdings: Vec<_> =
            balancers.iter().map(|it| arbiter.hold(it, &allocator, &old.own)).collect();
        let nodes = NodeAddresses::new(&nodes);
        let mut users = BTreeMap::<IpAddr, Vec<_>>::new();
        let refusals = &mut allocations.refusals;
        for (balancer, holding) in balancers.iter().zip(&holdings) {
            for address in
                balancer.publish(view, &nodes, &mut arbiter, holding, refusals, &mut plan)
            {
                users.entry(address).or_default().push(balancer);
            }
        }
        let mut record = Record::default();
        proxies.publish(&mut record, refusals, &mut plan);
        for (address, users) in &users {
            record.own.extend(allocator.is_exclusive(*address).then_some(*address));
            let is_virtual_ip = directory.virtual_ip() == Some(*address);
            let entry = record.addresses.entry(*address).or_default();
            service::place(view, &nodes, users, is_virtual_ip, entry, &mut plan);
        }
        record.carry_over(&old, &allocator, &balancers, &services.undecodable);
        floating_ips::choose_holders(view, &old, &mut record, &mut plan);
        record.cluster_id = directory.cluster_id;
        record.write(view.snapshot, &mut plan);
        allocations.write(view.snapshot, &mut plan);
        Ok(plan)
    }
}

/// The Services of type LoadBalancer.
#[derive(Default)]
struct Services {
    /// The Services that this controller serves.
    ours: Vec<Stored<Service>>,
    /// Services that cannot be decoded. They keep their addresses and ports.
    undecodable: Vec<std::sync::Arc<Object>>,
    /// The addresses of all Services that are not in `ours`.
    reserved: Vec<IpAddr>,
}

impl Services {
    /// Reads the Services. Also adds the writes and warnings for Services that this controller does
    /// not serve to `plan`.
    fn read(view: &View<'_>, plan: &mut Plan) -> Self {
        let is_disabled = cluster_settings(view.snapshot).disabled.load_balancer;
        let mut all = Self::default();
        for object in view.snapshot.by_field(SERVICES, TYPE, LOAD_BALANCER) {
            match view.try_decode::<Service>(object.clone()) {
                Some(service) if has_class(&service) => {}
                Some(_) if is_disabled => clear_own_status(plan, &object),
                Some(service) => {
                    let Some(manager) = other_manager(&object) else {
                        all.ours.push(service);
                        continue;
                    };
                    let message = format!(
                        "{manager} has written the addresses in the status, so Kontiki leaves \
                         them unchanged. To leave all Services to that controller, set `disable: \
                         load-balancer` in the ConfigMap kube-system/kontiki-settings. If that \
                         controller is gone, clear status.loadBalancer."
                    );
                    plan.warn(&service, "StatusNotUpdated", message);
                }
                None => all.undecodable.push(object.clone()),
            }
            all.reserved.extend(status_addresses(&object.value()));
        }
        all
    }
}

/// The field manager of another controller that has written a Service's addresses.
fn other_manager(service: &Object) -> Option<String> {
    let find = || other_status_manager(service, LoadBalancer.field_manager(), &STATUS_FIELDS);
    has_addresses(service).then(find).flatten()
}

fn clear_own_status(plan: &mut Plan, service: &Object) {
    if has_addresses(service) && other_manager(service).is_none() {
        plan.edit_status(service, |value| set_status(value, &[], &Ports::new()));
    }
}

fn is_load_balancer(service: &Object) -> bool {
    service.header.field(TYPE) == Some(LOAD_BALANCER)
}

/// The status of a LoadBalancer with a `loadBalancerClass` belongs to another controller.
fn has_class(service: &Service) -> bool {
    service.spec.as_ref().is_some_and(|spec| spec.load_balancer_class.is_some())
}

fn if_load_balancer(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if is_load_balancer(object) {
        vec![WorkKey::singleton()]
    } else {
        let has_node_ports = object.header.field(TYPE) == Some("NodePort");
        let own = has_addresses(object).then(|| WorkKey::for_object(object));
        own.into_iter().chain(has_node_ports.then(WorkKey::singleton)).collect()
    }
}

fn if_settings_or_record(_: &View<'_>, config_map: &Object) -> Vec<WorkKey> {
    let key = &config_map.key;
    let is_input = is_cluster_settings(key) || is_pool_addresses(key) || *key == allocations_key();
    Vec::from_iter(is_input.then(WorkKey::singleton))
}

fn if_directory(_: &View<'_>, configuration: &Object) -> Vec<WorkKey> {
    Vec::from_iter((&*configuration.key.name == DIRECTORY).then(WorkKey::singleton))
}

/// Endpoints only matter to Services with `externalTrafficPolicy: Local`.
fn if_local_service(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_relevant = object
        .header
        .label(SERVICE_NAME)
        .and_then(|name| view.snapshot.find(SERVICES, &object.key.namespace, name))
        .filter(|service| is_load_balancer(service))
        .and_then(|service| service.typed::<Service>().ok())
        .is_some_and(|service| is_local(&service));
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}
