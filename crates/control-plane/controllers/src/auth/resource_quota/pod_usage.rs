//! What the pods of a namespace use of one quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, ResourceQuota, ResourceQuotaSpec};
use kontiki_apimachinery::pod::totals::{Amounts, add};
use kontiki_policy::quota::{Subject, charged_until_ms};

use crate::framework::multiset::Multiset;
use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Summary};

pub struct PodUsage {
    /// A quota that only has a spec.
    quota: ResourceQuota,
    by_pod: BTreeMap<Arc<str>, Arc<Amounts>>,
    /// The usages of all pods, of which few differ. A running total would not do: sums saturate,
    /// so subtracting a huge pod again would also erase the others.
    usages: Multiset<Arc<Amounts>>,
}

impl PodUsage {
    pub fn add_to(&self, total: &mut Amounts) {
        for (usage, count) in self.usages.range(..) {
            add_times(total, usage, count);
        }
    }
}

/// Adds `usage` to `total` as many times as `count` says, by repeated doubling.
pub fn add_times(total: &mut Amounts, usage: &Amounts, mut count: usize) {
    let mut power = usage.clone();
    while count > 0 {
        if count % 2 == 1 {
            add(total, &power);
        }
        power.values_mut().for_each(|amount| *amount = amount.saturating_add(*amount));
        count /= 2;
    }
}

impl Summary for PodUsage {
    type Inputs = Option<ResourceQuotaSpec>;

    fn new(spec: Self::Inputs) -> Self {
        let quota = ResourceQuota { spec, ..ResourceQuota::default() };
        Self { quota, by_pod: BTreeMap::new(), usages: Multiset::default() }
    }

    fn insert(&mut self, view: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        let pod = typed::<Pod>(object)?;
        let subject = Subject::Pod(&pod);
        if !subject.is_in_scope(&self.quota) {
            return Ok(None);
        }
        let hard = self.quota.spec.as_ref().and_then(|spec| spec.hard.as_ref());
        let mut usage = subject.usage(view.now_ms);
        usage.retain(|name, _| hard.is_some_and(|hard| hard.contains_key(name)));
        let usage = Arc::new(usage);
        let shared = self.usages.get(&usage).cloned().unwrap_or(usage);
        self.usages.insert(Arc::clone(&shared));
        self.by_pod.insert(Arc::clone(&pod.object.key.name), shared);
        let expiry = charged_until_ms(&pod).map(|end_ms| end_ms.saturating_add(1));
        Ok(expiry.filter(|at_ms| *at_ms > view.now_ms))
    }

    fn remove(&mut self, name: &str) {
        if let Some(usage) = self.by_pod.remove(name) {
            self.usages.remove(&usage);
        }
    }
}
