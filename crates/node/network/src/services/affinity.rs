//! Client affinity: each endpoint has its own chain, which records its clients in a set.

use std::time::Duration;

use super::frame::Frame;
use super::pick::MARK;
use super::rules::{Frontend, Rules};
use super::{Port, Service};
use crate::{Address, SocketAddress, short_hash};

/// The maximum number of remembered clients per endpoint.
const CLIENTS: u32 = 65_536;

pub struct Chains {
    hash: String,
    protocol: &'static str,
    timeout: Duration,
}

impl Chains {
    /// The chains of a port, which remember a client until `timeout` after its last connection.
    pub fn new<A: Address>(service: &Service<A>, port: &Port<A>, timeout: Duration) -> Self {
        let protocol = port.protocol.as_str();
        let id = format!("{}:{}/{protocol}", service.name, port.name);
        Self { hash: short_hash(&id, 12), protocol, timeout }
    }

    pub fn add<A: Address>(&self, frame: &Frame<A>, rules: &mut Rules, frontend: &Frontend<'_, A>) {
        if !frontend.is_served() {
            frontend.refuse(rules);
        }
        if frontend.slots.all.is_empty() || (!frontend.external && !frontend.is_served()) {
            return;
        }
        let [all, here, outside] = ["all", "here", "ext"].map(|it| format!("{it}_{}", self.hash));
        if frontend.local && !frontend.slots.here.is_empty() {
            self.pick(rules, &here, &frontend.slots.here);
        }
        if !frontend.local || frontend.external {
            self.pick(rules, &all, &frontend.slots.all);
        }
        let masqueraded = format!("meta mark set meta mark | {MARK} goto {all}");
        let chain = match (frontend.external, frontend.local) {
            (false, false) => all,
            (false, true) => here,
            (true, false) => {
                rules.chains.insert(outside.clone(), vec![masqueraded]);
                outside
            }
            (true, true) => {
                let mut lines = vec![
                    format!("{} saddr {} goto {all}", A::NFT_FAMILY, frame.cluster_cidr),
                    format!("fib saddr type local {masqueraded}"),
                ];
                lines.extend(frontend.is_served().then(|| format!("goto {here}")));
                rules.chains.insert(outside.clone(), lines);
                outside
            }
        };
        frontend.goto(rules, &chain);
    }

    /// Adds a chain that sends known clients to their previous endpoint, and others to a random
    /// one.
    fn pick<A: Address>(&self, rules: &mut Rules, name: &str, ends: &[SocketAddress<A>]) {
        let ip = A::NFT_FAMILY;
        let kind = A::TYPE;
        let mut lines = Vec::new();
        let mut verdicts = Vec::new();
        for (idx, end) in ends.iter().enumerate() {
            let hash = short_hash(&format!("{name}/{end}"), 12);
            let chain = format!("end_{hash}");
            let set = format!("aff_{hash}");
            // This is a separate rule because it ends if the set is full; the client must be
            // forwarded anyway.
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
