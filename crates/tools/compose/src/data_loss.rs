//! Describes the volumes whose files a command gives up, for the question that comes first.

use std::collections::BTreeSet;

use anyhow::Result;
use serde_json::Value;

use crate::cluster::{Cluster, Existing, is_named};
use crate::command::ProjectArgs;
use crate::names::{kind_of, name_of};
use crate::storage::CLAIM;
use crate::storage::anonymous::is_anonymous;
use crate::workload::Record;

/// Describes the volumes among `objects`, which a command is about to delete.
pub fn volumes(cluster: &Cluster, objects: &[&Value]) -> Vec<String> {
    let claims = objects.iter().filter(|it| kind_of(it) == CLAIM);
    claims.map(|claim| describe(&cluster.existing, &cluster.namespace, claim)).collect()
}

/// Asks before `up --renew-anon-volumes` gives these services empty volumes. An empty list means
/// all services.
pub fn confirm_renewal(target: &ProjectArgs, cluster: &Cluster, services: &[String]) -> Result<()> {
    let data = volumes(cluster, &anonymous_claims(&cluster.existing, services));
    target.confirm.confirm_loss(&target.kubeconfig, "replaces volumes with empty ones", &data)
}

fn anonymous_claims<'a>(existing: &'a Existing, named: &[String]) -> Vec<&'a Value> {
    let is_selected =
        |service: &String| named.is_empty() || named.iter().any(|typed| is_named(service, typed));
    let claims = existing.own.iter().filter(|it| kind_of(it) == CLAIM && is_anonymous(it));
    claims.filter(|claim| services_of(existing, claim).iter().any(is_selected)).collect()
}

/// The services whose pods mount a claim.
fn services_of(existing: &Existing, claim: &Value) -> BTreeSet<String> {
    let workloads = existing.workloads.iter();
    let users = workloads.filter(|it| it.mounted(CLAIM).contains(name_of(claim)));
    users.flat_map(|it| Record::of(it).services.into_values()).collect()
}

fn describe(existing: &Existing, namespace: &str, claim: &Value) -> String {
    let kind = if is_anonymous(claim) { "anonymous volume" } else { "volume" };
    let volume = format!("the {kind} {namespace}/{}", name_of(claim));
    match Vec::from_iter(services_of(existing, claim)).join(", ") {
        services if services.is_empty() => volume,
        services => format!("{volume}, used by {services}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::converted;

    #[test]
    fn renewal_concerns_the_anonymous_volumes_of_the_named_services() {
        let (project, _) = converted(
            "services:
  web: {image: a, volumes: ['/cache', 'data:/data']}
  db: {image: a, volumes: ['/state']}
  plain: {image: a}
volumes: {data: {}}",
        );
        let existing = Existing::new("shop", "shop", project.objects().collect()).unwrap();
        assert_eq!(anonymous_claims(&existing, &[]).len(), 2);
        assert!(anonymous_claims(&existing, &["plain".to_owned()]).is_empty());
        let [claim] = anonymous_claims(&existing, &["web".to_owned()])[..] else {
            panic!("web has one anonymous volume");
        };
        let expected = format!("the anonymous volume prod/{}, used by web", name_of(claim));
        assert_eq!(describe(&existing, "prod", claim), expected);
    }
}
