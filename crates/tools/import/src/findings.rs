//! Findings describe what will not work as it did in the old cluster. Objects with the same problem
//! share one finding.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Conflict,
    Api,
    AddOn,
    Ingress,
    Service,
    Dns,
    Volume,
    Scheduling,
    Image,
    Job,
    Access,
    Operator,
}

impl Topic {
    pub fn name(self) -> &'static str {
        match self {
            Self::Conflict => "conflict",
            Self::Api => "api",
            Self::AddOn => "add-on",
            Self::Ingress => "ingress",
            Self::Service => "service",
            Self::Dns => "dns",
            Self::Volume => "volume",
            Self::Scheduling => "scheduling",
            Self::Image => "image",
            Self::Job => "job",
            Self::Access => "access",
            Self::Operator => "operator",
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub topic: Topic,
    pub problem: String,
    pub remedy: String,
}

/// The findings, each with the objects that it concerns.
#[derive(Debug, Default)]
pub struct Findings(pub BTreeMap<Finding, BTreeSet<String>>);

impl Findings {
    pub fn add(&mut self, topic: Topic, subject: impl Display, problem: &str, remedy: &str) {
        let finding = Finding { topic, problem: problem.to_owned(), remedy: remedy.to_owned() };
        self.0.entry(finding).or_default().insert(subject.to_string());
    }
}
