//! Client affinity: each endpoint has its own chain, which records its clients in a set.

use std::time::Duration;

use super::frame::Frame;
use super::pick::MARK;
use super::rules::{Front, Rules};
use super::{Port, Service};
use crate::{Address, End, short_hash};

/// Clients remembered per endpoint.
const CLIENTS: u32 = 65_536;

/// The chains of one port.
pub struct Chains {
    hash: String,
    protocol: &'static str,
    timeout: Duration,
}

impl Chains {
    /// The chains of a port, which remember a client until `timeout` after its last connection.
    pub fn new<A: Address>(service: &Service<A>, port: &Port<A>, timeout: Duration) -> Self {
        let protocol = port.protocol.word();
        let id = format!("{}:{}/{protocol}", service.name, port.name);
        Self {
            hash: short_hash(&id, 12),
            protocol,
            timeout,
        }
    }

    /// Adds a way in, and the chains that it needs.
    pub fn add<A: Address>(&self, frame: &Frame<A>, rules: &mut Rules, front: &Front<'_, A>) {
        if !front.is_served() {
            front.refuse(rules);
        }
        if front.slots.all.is_empty() || (!front.external && !front.is_served()) {
            return;
        }
        let [all, here, outside] = ["all", "here", "ext"].map(|it| format!("{it}_{}", self.hash));
        if front.local && !front.slots.here.is_empty() {
            self.pick(rules, &here, &front.slots.here);
        }
        if !front.local || front.external {
            self.pick(rules, &all, &front.slots.all);
        }
        let masqueraded = format!("meta mark set meta mark | {MARK} goto {all}");
        let chain = match (front.external, front.local) {
            (false, false) => all,
            (false, true) => here,
            (true, false) => {
                rules.chains.insert(outside.clone(), vec![masqueraded]);
                outside
            }
            (true, true) => {
                let mut lines = vec![
                    format!("{} saddr {} goto {all}", A::WORD, frame.cluster_cidr),
                    format!("fib saddr type local {masqueraded}"),
                ];
                lines.extend(front.is_served().then(|| format!("goto {here}")));
                rules.chains.insert(outside.clone(), lines);
                outside
            }
        };
        front.goto(rules, &chain);
    }

    /// A chain that sends known clients where they were, and others anywhere.
    fn pick<A: Address>(&self, rules: &mut Rules, name: &str, ends: &[End<A>]) {
        let (ip, kind) = (A::WORD, A::TYPE);
        let mut lines = Vec::new();
        let mut verdicts = Vec::new();
        for (idx, end) in ends.iter().enumerate() {
            let hash = short_hash(&format!("{name}/{end}"), 12);
            let (chain, set) = (format!("end_{hash}"), format!("aff_{hash}"));
            // This is a separate rule because it ends if the set is full; the client must be forwarded anyway.
            let note = format!("update @{set} {{ {ip} saddr }}");
            let to = format!("meta l4proto {} dnat {ip} to {end}", self.protocol);
            rules.chains.insert(chain.clone(), vec![note, to]);
            let declaration = format!(
                "{{ type {kind} ; size {CLIENTS} ; flags dynamic,timeout ; timeout {}s ; }}",
                self.timeout.as_secs().max(1)
            );
            lines.push(format!("{ip} saddr @{set} goto {chain}"));
            rules.sets.insert(set, declaration);
            verdicts.push(format!("{idx} : goto {chain}"));
        }
        let n = ends.len();
        let verdicts = verdicts.join(", ");
        lines.push(format!("numgen random mod {n} vmap {{ {verdicts} }}"));
        rules.chains.insert(name.to_owned(), lines);
    }
}
