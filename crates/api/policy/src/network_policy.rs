//! Limits on the work that one NetworkPolicy causes. Admission rejects a policy that exceeds them.
//! If such a policy is already stored, the dispatcher drops its rules. The policy then still
//! isolates the selected pods, and allows no traffic.

use k8s_openapi::api::networking::v1::{NetworkPolicyPeer, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// The maximum number of rules. Each becomes an nftables chain and set on the nodes.
const MAX_RULES: usize = 5_000;
/// The maximum number of selectors, labels and values in all peers. Replicas track the pods that
/// each peer selects, and do so again for each named port of an egress rule.
const MAX_SELECTOR_TERMS: usize = 10_000;

/// Describes the limit that a policy exceeds, if any.
pub fn policy_excess(spec: &NetworkPolicySpec) -> Option<String> {
    let ingress = spec.ingress.iter().flatten();
    let egress = spec.egress.iter().flatten();
    if ingress.clone().count() + egress.clone().count() > MAX_RULES {
        return Some(format!("it has more than {MAX_RULES} rules. Merge some of the rules."));
    }
    let of_ingress = ingress.map(|rule| terms(rule.from.as_deref()));
    let of_egress = egress.map(|rule| {
        let ports = rule.ports.iter().flatten();
        let named = ports.filter(|it| matches!(it.port, Some(IntOrString::String(_))));
        terms(rule.to.as_deref()).max(1) * (1 + named.count())
    });
    (of_ingress.chain(of_egress).sum::<usize>() > MAX_SELECTOR_TERMS).then(|| {
        format!(
            "its peers have more than {MAX_SELECTOR_TERMS} selectors, labels and values. The \
             peers of an egress rule count again for each named port. Use fewer selectors, or use \
             port numbers instead of names."
        )
    })
}

fn terms(peers: Option<&[NetworkPolicyPeer]>) -> usize {
    peers
        .into_iter()
        .flatten()
        .flat_map(|peer| peer.pod_selector.iter().chain(&peer.namespace_selector))
        .map(|selector| {
            let expressions = selector.match_expressions.iter().flatten();
            let values = expressions.map(|it| 1 + it.values.iter().flatten().count());
            1 + selector.match_labels.iter().flatten().count() + values.sum::<usize>()
        })
        .sum()
}
