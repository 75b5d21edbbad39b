//! Lists what an installed cluster is not yet protected against.
//!
//! The leader's findings cover what is broken or missing. They leave out what can be a deliberate
//! choice, such as a single replica, so this module adds that.

use std::net::Ipv4Addr;

use kontiki_findings::{Check, Finding};
use kontiki_settings::{NOTIFY_HEARTBEAT, NOTIFY_TO};

use super::plan::{HIGHLY_AVAILABLE, Plan};
use super::settings::{ADDRESS_POOL, BACKUP_TO, BACKUP_VOLUMES, ISSUER};
use crate::install::protocol::ClusterState;

/// Each entry says what is at risk, and then what to do.
pub fn list(plan: &Plan, cluster: &ClusterState, findings: &[Finding]) -> Vec<String> {
    let mut gaps =
        Vec::from_iter(findings.iter().map(|it| format!("{} {}", it.cause, it.remedy.text)));
    let mut add = |gap: &str| gaps.push(gap.to_owned());
    let setting = |key: &str| cluster.settings.get(key).map(String::as_str);
    let has_several_nodes = cluster.ready_nodes.len() > 1;

    if cluster.members.iter().filter(|it| it.is_voter).count() < HIGHLY_AVAILABLE {
        add("The cluster does not survive the loss of a machine. Run this command again with \
             three machines.");
    }
    let shared_addresses = [ADDRESS_POOL, "floating-ips", "proxy-protocol-sources"];
    if has_several_nodes && shared_addresses.into_iter().all(|key| setting(key).is_none()) {
        add("Your sites have no address that outlives a machine. Add --virtual-ip, or put a load \
             balancer in front. See `kontiki help operate/rented-machines`.");
    }
    if has_several_nodes
        && plan.pod_network.as_deref() != Some("wireguard")
        && plan.machines.iter().any(|it| is_public(it.address))
    {
        add("Traffic between pods crosses a public network without encryption. Add \
             `--pod-network wireguard`.");
    }
    if setting(ISSUER).is_none() {
        add("Your sites get no certificates. Add --acme-email.");
    }
    if setting(BACKUP_TO).is_some()
        && !setting(BACKUP_VOLUMES).is_some_and(|it| it.eq_ignore_ascii_case("true"))
        && findings.iter().all(|it| it.check != Check::VOLUME_BACKUPS)
    {
        add("The files in volumes are not backed up. Add `--set backup.volumes=true`.");
    }
    if setting(NOTIFY_TO).is_none() {
        add("Nobody is told when something breaks. Add --notify.");
    }
    if setting(NOTIFY_HEARTBEAT).is_none() {
        add("Nobody is told if the whole cluster dies. Add --heartbeat.");
    }
    for machine in plan.machines.iter().filter(|it| it.facts.has_firewall && it.is_new_node()) {
        add(&format!(
            "{} has a firewall, which may keep out your sites' visitors. Open the TCP ports 80 \
             and 443 there.",
            machine.facts.name
        ));
    }
    gaps
}

fn is_public(address: Ipv4Addr) -> bool {
    // 100.64.0.0/10 is for providers' and VPNs' internal networks (RFC 6598).
    let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
    !address.is_private() && !address.is_documentation() && !is_shared
}

#[cfg(test)]
mod tests {
    use kontiki_findings::{ObjectRef, Severity};

    use super::*;
    use crate::install::cluster::plan::make;
    use crate::install::cluster::plan::tests::{bare, cluster, flags};

    fn assert_gaps(gaps: &[String], expected: &[&str]) {
        assert_eq!(gaps.len(), expected.len(), "{gaps:#?}");
        for (gap, text) in gaps.iter().zip(expected) {
            assert!(gap.contains(text), "{gap}");
        }
    }

    #[test]
    fn single_machine_without_settings_lacks_everything() {
        let plan = make(&flags(), &[bare(1)], None).unwrap();
        let no_backups = kontiki_findings::testing::finding(
            Check::BACKUPS,
            ObjectRef::cluster(),
            Severity::Warning,
            "NoBackups",
            "The cluster has no scheduled backups.",
            "Set backup.to.",
        );
        assert_gaps(
            &list(&plan, &cluster(&["m1"]), &[no_backups]),
            &[
                "no scheduled backups",
                "loss of a machine",
                "--acme-email",
                "--notify",
                "--heartbeat",
            ],
        );
    }

    #[test]
    fn each_setting_closes_its_gap() {
        let mut plan = make(&flags(), &[bare(1), bare(2), bare(3)], None).unwrap();
        plan.machines[0].address = Ipv4Addr::new(198, 18, 0, 1);
        let mut state = cluster(&["m1", "m2", "m3"]);
        for key in [ISSUER, BACKUP_TO, NOTIFY_TO, NOTIFY_HEARTBEAT] {
            state.settings.insert(key.into(), "set".into());
        }
        assert_gaps(&list(&plan, &state, &[]), &["--virtual-ip", "wireguard", "backup.volumes"]);
        plan.pod_network = Some("wireguard".into());
        state.settings.insert(ADDRESS_POOL.into(), "192.0.2.10".into());
        state.settings.insert(BACKUP_VOLUMES.into(), "true".into());
        assert_gaps(&list(&plan, &state, &[]), &[]);
    }
}
