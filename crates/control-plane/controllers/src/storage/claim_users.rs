//! The pods that refer to each PersistentVolumeClaim of a namespace.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_apimachinery::volumes::pod_claim_names;
use kontiki_base::multimap::MultiMap;
use kontiki_base::resources::PODS;

use crate::framework::pods::may_have_claims;
use crate::framework::prelude::*;
use crate::framework::summary::{Expiry, Group, Summarized, Summary};

#[derive(Default)]
pub struct ClaimUsers {
    claims_by_pod: BTreeMap<Arc<str>, Vec<String>>,
    pods_by_claim: MultiMap<String, Arc<str>>,
}

/// Finds the pods of a namespace's claims. Pods that cannot be decoded are missing, which the
/// method `check` of the result reports.
pub fn claim_users(view: &View<'_>, namespace: &str) -> Arc<Summarized<ClaimUsers>> {
    view.summary(Group::namespace(view, namespace), ())
}

impl ClaimUsers {
    /// The pods that refer to a claim, sorted by name.
    pub fn of(
        &self,
        view: &View<'_>,
        namespace: &str,
        claim: &str,
    ) -> impl Iterator<Item = Stored<PartialPod>> {
        let names = self.pods_by_claim.get(claim);
        names.filter_map(|name| view.try_decode(view.snapshot.find(PODS, namespace, name)?))
    }
}

impl Summary for ClaimUsers {
    type Inputs = ();

    fn new((): ()) -> Self {
        Self::default()
    }

    fn insert(&mut self, _: &View<'_>, object: Arc<Object>) -> Result<Expiry, Error> {
        if !may_have_claims(&object) {
            return Ok(None);
        }
        let pod = typed::<PartialPod>(object)?;
        let name = &pod.object.key.name;
        let claims = pod_claim_names(&pod);
        for claim in &claims {
            self.pods_by_claim.insert(claim.clone(), Arc::clone(name));
        }
        self.claims_by_pod.insert(Arc::clone(name), claims);
        Ok(None)
    }

    fn remove(&mut self, name: &str) {
        for claim in self.claims_by_pod.remove(name).into_iter().flatten() {
            self.pods_by_claim.remove(&claim, name);
        }
    }
}
