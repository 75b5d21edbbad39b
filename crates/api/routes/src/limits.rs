//! Limits on the size of the routes of one Ingress or route, because every node receives them and
//! keeps them in memory.

use crate::Routes;

/// The maximum size of one object's routes as JSON. They must fit into a message to a node.
const MAX_ROUTES_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 2;
/// The maximum number of entries that one object adds to a proxy's table.
const MAX_TABLE_ENTRIES: usize = 65_536;

/// Describes the limit that the routes exceed, if any.
pub(crate) fn exceeded_limit(routes: &Routes) -> Option<String> {
    let n_entries: usize = routes
        .effective_rules()
        .iter()
        .map(|rule| {
            let addresses = rule.listeners_and_hosts().map(|(it, _)| it.addresses().count());
            addresses.sum::<usize>() * rule.matches.len().max(1)
        })
        .sum();
    if n_entries > MAX_TABLE_ENTRIES {
        return Some(format!(
            "it has more than {MAX_TABLE_ENTRIES} combinations of listeners, hosts and matches. \
             Split it into several objects."
        ));
    }
    let fits = serde_json::to_vec(routes).is_ok_and(|json| json.len() <= MAX_ROUTES_BYTES);
    let limit_mib = MAX_ROUTES_BYTES >> 20;
    (!fits).then(|| {
        format!(
            "its routes need more than {limit_mib} MiB on each node. Split it into several objects."
        )
    })
}
