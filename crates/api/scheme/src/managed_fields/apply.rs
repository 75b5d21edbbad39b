//! Server-side apply: merges a configuration into the live object, removes fields that the manager
//! no longer applies, and reports a conflict if another manager owns a changed field.

use std::collections::BTreeMap;

use kontiki_base::status::Status;
use serde_json::{Value, json};

use super::atomicity::reconcile;
use super::conflict::{self, Conflicts};
use super::entries::Entries;
use super::fieldset::FieldSet;
use super::managed::{self, Managed, Managers};
use super::merge::merge;
use super::reset::{empty_set, system_metadata};
use super::walk::{self, Comparison};
use super::writer::FieldManager;

/// The annotation in which client-side `kubectl apply` records its configuration.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

impl FieldManager<'_> {
    /// Applies `config` to `live`, and returns the merged object with its managed fields.
    pub fn apply(
        &self,
        live: Option<&Value>,
        config: &Value,
        force: bool,
    ) -> Result<Value, Status> {
        let mut live_tree = live.cloned().unwrap_or_else(|| json!({}));
        let stored = match managed::take(&mut live_tree) {
            Some(Value::Array(entries)) => reconcile(self.kind, entries),
            _ => Vec::new(),
        };
        // Agents and controllers write some quantities and empty lists differently from Go, while
        // the result is canonical. Such a difference must not take a field from its manager.
        self.kind.canonicalize(&mut live_tree);
        let mut managers = managed::decode(stored).ok_or_else(malformed)?;
        if managers.is_empty() && live.is_some() {
            managers = self.before_first_apply(&live_tree)?;
        }
        // Only a conflict with client-side apply leads to a second attempt.
        let retry = self.last_applied(&live_tree).map(|text| (text, managers.clone()));
        let outcome = match (self.apply_once(&live_tree, config, managers, force)?, retry) {
            (Err(conflicts), Some((last_applied, managers)))
                if self.is_allowed_by_last_applied(last_applied, &live_tree, &conflicts) =>
            {
                self.apply_once(&live_tree, config, managers, true)?
            }
            (outcome, _) => outcome,
        };
        let (mut new, managers) = outcome.map_err(|conflicts| conflict::to_status(&conflicts))?;
        self.sync_last_applied(&mut new, config);
        managed::put(&mut new, managed::encode(managers));
        Ok(new)
    }

    /// Assigns all fields of an untracked object to the manager `before-first-apply`.
    fn before_first_apply(&self, live: &Value) -> Result<Managers, Status> {
        let before = FieldManager { manager: "before-first-apply", ..*self };
        let mut entries = Entries::default();
        let all = walk::compare(self.kind.schema().shape(), None, live, &self.reset());
        before.record(all, &mut entries);
        managed::decode(entries.finish()).ok_or_else(malformed)
    }

    fn apply_once(
        &self,
        live: &Value,
        config: &Value,
        mut managers: Managers,
        force: bool,
    ) -> Result<Result<(Value, Managers), Conflicts>, Status> {
        let mut new = merge(self.kind.schema().shape(), live, config)?;
        let set = walk::field_set(self.kind.schema().shape(), config).subtract_below(&self.reset());
        let key = self.key(true);
        let last = managers.insert(key.clone(), self.managed(set));
        if let Some(last) = &last
            && self.needs_pruning(&new, &managers, &managers[&key].fields, last)
        {
            new = self.prune(new, &managers, last);
            if self.kind.definition().is_some() {
                // The configuration is merged again, because pruning drops a field that has lost
                // all its children, even if the field is now applied as null or empty. In a custom
                // object, null and empty differ from an absent field.
                new = merge(self.kind.schema().shape(), &new, config)?;
            }
        }
        let is_spelled_as_stored = *live == new;
        // An applied zero value has reset its field by now. It stays owned, but is dropped like any
        // other zero value.
        self.kind.prune(&mut new).map_err(Status::internal)?;
        let mut changes: BTreeMap<String, Option<Comparison>> = BTreeMap::new();
        for managed in managers.values() {
            let version = &managed.api_version;
            if !changes.contains_key(version) {
                changes.insert(version.clone(), self.changes_in(version, Some(live), &new));
            }
        }
        let changes_for = |managed: &Managed| changes[&managed.api_version].as_ref();
        // Managers that use a removed version lose their fields.
        managers.retain(|_, managed| changes_for(managed).is_some());
        let applied = &managers[&key].fields;
        // The fields that an applied zero value has removed, by version.
        let emptied: BTreeMap<&String, FieldSet> = (changes.iter())
            .filter_map(|(version, changes)| {
                Some((version, changes.as_ref()?.removed.leaves().intersection(applied)))
            })
            .collect();
        let conflicts: Conflicts = managers
            .iter()
            .filter(|(other, _)| **other != key)
            .filter_map(|(other, managed)| {
                let changes = changes_for(managed)?;
                let mut set = managed.fields.intersection(&changes.changed);
                set.add_all(managed.fields.intersection(&emptied[&managed.api_version]));
                Some((other.clone(), set))
            })
            .filter(|(_, set)| !set.is_empty())
            .collect();
        if !force && !conflicts.is_empty() {
            return Ok(Err(conflicts));
        }
        managers.retain(|other, managed| {
            if *other != key
                && let Some(changes) = changes_for(managed)
            {
                managed.fields.remove_all(&changes.changed);
                managed.fields.remove_all(&changes.removed);
            }
            !managed.fields.is_empty()
        });
        if let Some(own) = managers.get_mut(&key) {
            own.fields.remove_all(system_metadata());
            if own.fields.is_empty() {
                managers.remove(&key);
            } else if *live == new && (is_spelled_as_stored || last.is_some()) {
                // Upstream treats an applied zero value as a change, which only affects the time of
                // a new manager.
                own.time = last.and_then(|last| last.time);
            }
        }
        Ok(Ok((new, managers)))
    }

    /// The configuration of the last client-side apply, if the manager is `kubectl`.
    fn last_applied<'v>(&self, live: &'v Value) -> Option<&'v str> {
        if self.manager != "kubectl" {
            return None;
        }
        live["metadata"]["annotations"][LAST_APPLIED].as_str()
    }

    /// Whether `kubectl apply --server-side` only conflicts with fields that client-side apply has
    /// set, which is allowed. `text` is the result of `last_applied`.
    fn is_allowed_by_last_applied(&self, text: &str, live: &Value, conflicts: &Conflicts) -> bool {
        let Ok(mut last) = serde_json::from_str::<Value>(text) else {
            return false;
        };
        // Normalize the configuration like the stored object: without zero values, and with
        // canonical quantities.
        let is_same_version = last["apiVersion"] == self.kind.api_version();
        if !is_same_version
            || self.kind.prune(&mut last).is_err()
            || self.kind.check_defaults(&last).is_err()
        {
            return false;
        }
        let changes = walk::compare(self.kind.schema().shape(), Some(&last), live, empty_set());
        let mut allowed = walk::field_set(self.kind.schema().shape(), &last);
        allowed.remove_all(&changes.changed);
        allowed.remove_all(&changes.removed);
        conflict::all_paths(conflicts).difference(&allowed).is_empty()
    }

    /// Updates the last-applied annotation for `kubectl`, so that client-side and server-side apply
    /// can be mixed.
    fn sync_last_applied(&self, new: &mut Value, config: &Value) {
        let Some(last) =
            new.pointer_mut("/metadata/annotations").and_then(|a| a.get_mut(LAST_APPLIED))
        else {
            return;
        };
        if self.manager == "kubectl" && last.as_str().is_some_and(|text| !text.is_empty()) {
            let mut config = config.clone();
            let annotations = config.pointer_mut("/metadata/annotations");
            if let Some(annotations) = annotations.and_then(Value::as_object_mut) {
                annotations.remove(LAST_APPLIED);
            }
            *last = json!(format!("{config}\n"));
        }
    }
}

fn malformed() -> Status {
    Status::internal("failed to decode managed fields: an entry is malformed")
}
