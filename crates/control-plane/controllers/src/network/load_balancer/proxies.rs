//! Requests addresses from the pool for the nodes' proxies: one address that all Ingresses share,
//! and the dedicated addresses of Gateways.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::resources::INGRESSES;
use kontiki_findings::ObjectRef;
use kontiki_findings::addresses::Refusal;
use kontiki_queries::{SnapshotResolver, cluster_settings, gateway_node_ports, parent_object_key};
use kontiki_routes::gateway::{GATEWAYS, GatewayAddresses, Parent, ParentKind};
use kontiki_routes::ingress;
use serde_json::{Value, json};

use super::allocator::{Allocator, Request, Wish};
use super::ports::{Ports, to_ports};
use super::record::Record;
use super::service::status_addresses;
use crate::framework::prelude::*;

/// The ports of the nodes' proxies. They are reserved while an Ingress or a Gateway uses the
/// proxies.
pub(super) const PROXY_PORTS: [(&str, i32); 2] = [("TCP", 80), ("TCP", 443)];

#[derive(Default)]
pub(super) struct Proxies {
    /// The request for the address that is shared by the Ingresses and by Gateways without a
    /// dedicated address.
    pub shared: Request,
    pub gateways: Vec<GatewayRequest>,
    /// The ports in use at the addresses that Services have to share with the proxies.
    pub ports: Ports,
    /// The first Ingress that the proxies serve.
    ingress: Option<Stored<Ingress>>,
}

pub(super) struct GatewayRequest {
    pub request: Request,
    object: Arc<Object>,
    /// The addresses at which the Gateway is already served.
    served: Vec<IpAddr>,
}

impl Proxies {
    pub(super) fn read(
        view: &View<'_>,
        allocator: &Allocator<'_>,
        old: &Record,
        virtual_ip: Option<IpAddr>,
    ) -> Self {
        let mut proxies = Self::default();
        if cluster_settings(view.snapshot).disabled.ingress {
            return proxies;
        }
        let index = view.gateway_api();
        let resolver = SnapshotResolver(view.snapshot);
        let ingresses = || {
            let all = view.snapshot.list(INGRESSES, None, None);
            let decoded = all.filter_map(|it| view.try_decode::<Ingress>(it));
            decoded.filter(|it| ingress::claim(it, &resolver).is_some())
        };
        proxies.ingress = ingresses().next();
        let mut is_shared = proxies.ingress.is_some();
        let is_served = is_shared || !index.gateways().is_empty();
        let of_gateways = gateway_node_ports(view.snapshot, index.gateways())
            .into_iter()
            .map(|(transport, port)| (transport.as_str(), i32::from(port)));
        let defaults: &[_] = if is_served { &PROXY_PORTS } else { &[] };
        proxies.ports = to_ports(defaults.iter().copied().chain(of_gateways));
        for parent in index.gateways().parents().filter(|it| it.key.kind == ParentKind::Gateway) {
            is_shared |= matches!(parent.addresses, GatewayAddresses::Shared);
            proxies.gateways.extend(GatewayRequest::new(view, parent, allocator));
        }
        let offered = [false, true].into_iter().filter(|it| is_shared && allocator.offers(*it));
        proxies.shared.wishes = offered.map(|is_ipv6| Wish::Any { is_ipv6 }).collect();
        proxies.shared.current = virtual_ip.into_iter().chain(old.shared.iter().copied()).collect();
        if old.addresses.is_empty() && !proxies.shared.wishes.is_empty() {
            let values = ingresses().map(|it| it.object.value());
            let listed: BTreeSet<IpAddr> = values.flat_map(|it| status_addresses(&it)).collect();
            proxies.shared.current.extend(listed);
        }
        proxies
    }

    /// Writes what has been assigned into the record and the Gateways' statuses.
    pub(super) fn publish(
        &self,
        record: &mut Record,
        refusals: &mut Vec<Refusal>,
        plan: &mut Plan,
    ) {
        record.shared.clone_from(&self.shared.assigned);
        for failure in &self.shared.failures {
            // All Ingresses have the problem, but one event is enough.
            if let Some(ingress) = &self.ingress {
                plan.warn(ingress, "AddressNotAssigned", failure);
            }
        }
        if let Some(cause) = self.shared.failures.first().cloned() {
            // The Ingresses still answer at the nodes' addresses.
            refusals.push(Refusal { object: ObjectRef::cluster(), cause, is_served: true });
        }
        let mut held = self.shared.assigned.clone();
        for GatewayRequest { request, object, served } in &self.gateways {
            held.extend(request.assigned.iter().filter(|address| served.contains(address)));
            if let Some(cause) = request.failures.first().cloned() {
                let namespace = &object.key.namespace;
                let name = &object.key.name;
                let object = ObjectRef::new(GATEWAYS.as_str(), "Gateway", namespace, name);
                refusals.push(Refusal { object, cause, is_served: !served.is_empty() });
            }
            if request.assigned != request.current.iter().copied().collect::<BTreeSet<_>>() {
                let entry = |ip: &IpAddr| json!({"type": "IPAddress", "value": ip.to_string()});
                let entries: Value = request.assigned.iter().map(entry).collect();
                plan.edit_status(object, |value| value["status"]["addresses"] = entries);
            }
        }
        for address in held {
            record.addresses.entry(address).or_default().needs_proxy = true;
        }
    }
}

impl GatewayRequest {
    /// The request of a Gateway. `None` if the Gateway gets no dedicated address from the pool.
    fn new(view: &View<'_>, parent: &Parent, allocator: &Allocator<'_>) -> Option<Self> {
        let served = parent.dedicated_addresses().to_vec();
        let waits = matches!(parent.addresses, GatewayAddresses::NotAssigned(_));
        if !waits && !served.iter().any(|address| allocator.contains(*address)) {
            return None;
        }
        let object = view.snapshot.get(&parent_object_key(&parent.key))?;
        let value = object.value();
        let parse = |list: &Value| -> BTreeSet<IpAddr> {
            let parsed = items(list).iter().filter_map(|it| text(&it["value"]).parse().ok());
            parsed.map(|address: IpAddr| address.to_canonical()).collect()
        };
        let listed = &value["spec"]["addresses"];
        let named = parse(&value["spec"]["addresses"]);
        let current = parse(&value["status"]["addresses"]).into_iter();
        let mut request =
            Request::for_object(&value, current.filter(|it| allocator.contains(*it)).collect());
        let wants_any =
            named.is_empty() || items(listed).iter().any(|it| text(&it["value"]).is_empty());
        for is_ipv6 in [false, true] {
            let is_offered = allocator.offers(is_ipv6) && !allocator.is_single(is_ipv6);
            if wants_any && is_offered && named.iter().all(|it| it.is_ipv6() != is_ipv6) {
                request.wishes.push(Wish::Any { is_ipv6 });
            }
        }
        request.wishes.extend(named.into_iter().map(Wish::Named));
        Some(Self { request, object, served })
    }
}
