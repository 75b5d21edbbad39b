//! The status of GatewayClasses.

use kontiki_base::resources::CONFIG_MAPS;
use kontiki_queries::is_cluster_settings;
use kontiki_routes::gateway::{CLASSES, CONTROLLER, GatewayClass};
use serde_json::json;

use super::conditions::ConditionWriter;
use super::is_disabled;
use crate::framework::prelude::*;

/// The features of the Gateway API that the proxies implement, sorted as its specification asks.
const FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayBackendClientCertificate",
    "GatewayFrontendClientCertificateValidation",
    "GatewayFrontendClientCertificateValidationInsecureFallback",
    "GatewayHTTPListenerIsolation",
    "GatewayHTTPSListenerDetectMisdirectedRequests",
    "GatewayPort8080",
    "GatewayStaticAddresses",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendRequestHeaderModification",
    "HTTPRouteBackendTimeout",
    "HTTPRouteCORS",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestMultipleMirrors",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ListenerSet",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
    "TLSRouteModeMixed",
    "TLSRouteModeTerminate",
    "UDPRoute",
];

/// Accepts the GatewayClasses that name the built-in controller.
pub struct ClassStatus;

impl Controller for ClassStatus {
    fn name(&self) -> &'static str {
        "gateway-class-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![CLASSES => own_key, CONFIG_MAPS => classes_if_settings]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let Some(object) = view.snapshot.find(CLASSES, "", &key.name) else {
            return Ok(plan);
        };
        let class = typed::<GatewayClass>(object)?;
        if class.spec.controller_name != CONTROLLER || is_disabled(view) {
            return Ok(plan);
        }
        let message = if class.spec.parameters_ref.is_some() {
            "The class is served by the nodes' proxies, which ignore its parametersRef"
        } else {
            "The class is served by the nodes' proxies"
        };
        plan.edit_status(&class.object, |value| {
            let accepted = [("Accepted", true, "Accepted", message)];
            let conditions =
                ConditionWriter::new(view, value).merge(&value["status"]["conditions"], &accepted);
            value["status"]["conditions"] = conditions;
            value["status"]["supportedFeatures"] =
                FEATURES.iter().map(|name| json!({"name": name})).collect();
        });
        Ok(plan)
    }
}

fn classes_if_settings(view: &View<'_>, config_map: &Object) -> Vec<WorkKey> {
    if is_cluster_settings(&config_map.key) { view.keys(CLASSES) } else { Vec::new() }
}
