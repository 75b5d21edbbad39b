//! How a new leader creates and repairs the default roles.

use kontiki_base::resources::{self, NAMESPACES, ResourceId};

use super::*;
use crate::auth::cluster_role_aggregation::ClusterRoleAggregation;
use crate::framework::testing::TestStore;

const ROLES: &str = "clusterroles.rbac.authorization.k8s.io";
const BINDINGS: &str = "clusterrolebindings.rbac.authorization.k8s.io";

impl TestStore {
    fn bootstrapped() -> Self {
        let store = Self::default();
        store.apply(store.bootstrap());
        store
    }

    fn bootstrap(&self) -> Plan {
        self.reconcile(&RbacDefaults, &WorkKey::singleton())
    }

    fn change(&self, resource: &str, name: &str, change: impl FnOnce(&mut Value)) {
        let mut plan = Plan::default();
        plan.edit(&self.snapshot().find(&ResourceId::new(resource), "", name).unwrap(), change);
        self.apply(plan);
    }

    fn get(&self, resource: &str, name: &str) -> Value {
        self.snapshot().find(&ResourceId::new(resource), "", name).unwrap().value()
    }
}

#[test]
fn defaults_are_created_once_and_repaired() {
    let store = TestStore::bootstrapped();
    assert_eq!(store.bootstrap().writes, []);
    let admin = store.get(ROLES, "admin");
    let selector = &admin["aggregationRule"]["clusterRoleSelectors"][0]["matchLabels"];
    assert_eq!(selector["rbac.authorization.k8s.io/aggregate-to-admin"], "true");
    assert_eq!(admin["metadata"]["annotations"][AUTOUPDATE], "true");

    let extra = json!({"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]});
    store.change(ROLES, "system:basic-user", |role| role["rules"] = json!([extra]));
    store.change(ROLES, "system:discovery", |role| {
        role["rules"] = json!([extra]);
        role["metadata"]["annotations"][AUTOUPDATE] = "false".into();
    });
    store.change(BINDINGS, "system:discovery", |binding| binding["subjects"] = json!([]));
    store.apply(store.bootstrap());
    let rules = store.get(ROLES, "system:basic-user")["rules"].clone();
    assert_eq!((&rules[0], rules.as_array().unwrap().len()), (&extra, 4));
    assert_eq!(store.get(ROLES, "system:discovery")["rules"], json!([extra]));
    let subjects = &store.get(BINDINGS, "system:discovery")["subjects"];
    assert_eq!(subjects[0]["name"], "system:authenticated");
}

#[test]
fn aggregation_is_transitive() {
    let store = TestStore::bootstrapped();
    let aggregate = |name: &str| {
        let key = WorkKey::new("", name);
        let plan = store.reconcile(&ClusterRoleAggregation, &key);
        let num_writes = plan.writes.len();
        store.apply(plan);
        num_writes
    };
    for (name, expected) in [("view", 11), ("edit", 25), ("admin", 27)] {
        assert_eq!((aggregate(name), aggregate(name)), (1, 0), "{name}");
        let rules = store.get(ROLES, name)["rules"].clone();
        assert_eq!(rules.as_array().unwrap().len(), expected, "{name}");
    }
    assert_eq!(aggregate("system:node"), 0);
}

#[test]
fn binding_with_wrong_role_ref_is_recreated() {
    let store = TestStore::bootstrapped();
    store.change(BINDINGS, "system:discovery", |binding| {
        binding["roleRef"]["name"] = "view".into();
    });
    let plan = store.bootstrap();
    assert!(plan.requeue_after.is_some());
    store.apply(plan);
    store.apply(store.bootstrap());
    assert_eq!(store.get(BINDINGS, "system:discovery")["roleRef"]["name"], "system:discovery");
}

#[test]
fn namespaced_roles_wait_for_their_namespace() {
    let store = TestStore::default();
    let key = WorkKey::new("", "kube-system");
    store.apply(store.reconcile(&RbacDefaults, &key));
    assert_eq!(store.snapshot().len(), 0);
    let mut plan = Plan::default();
    let namespace = json!({"metadata": {"name": "kube-system"}});
    plan.create_value(NAMESPACES, namespace);
    store.apply(plan);
    store.apply(store.reconcile(&RbacDefaults, &key));
    assert_eq!(store.snapshot().count(resources::ROLES), 6);
    assert_eq!(store.reconcile(&RbacDefaults, &key).writes, []);
}
