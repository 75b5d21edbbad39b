//! Merges an applied configuration into the live object. The configuration's values win; keyed
//! lists keep the live order, and new items are inserted at their position in the configuration.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_base::status::Status;
use serde_json::{Map, Value};

use super::fieldset::Element;
use super::shape::Shape;
use super::walk::{is_leaf, items};

pub(crate) fn merge(shape: Shape<'_>, live: &Value, config: &Value) -> Result<Value, Status> {
    Ok(merge_at(shape, Some(live), Some(config))?.unwrap_or_else(|| Value::Object(Map::new())))
}

fn merge_at(
    shape: Shape<'_>,
    live: Option<&Value>,
    config: Option<&Value>,
) -> Result<Option<Value>, Status> {
    if live.is_none() || config.is_none() || live == config || is_leaf(shape, live, config) {
        return Ok(config.or(live).cloned());
    }
    let is_list = [live, config].iter().any(|side| matches!(side, Some(Value::Array(_))));
    if is_list {
        return merge_items(shape, items(live), items(config));
    }
    let empty = Map::new();
    let live = live.and_then(Value::as_object).unwrap_or(&empty);
    let config = config.and_then(Value::as_object).unwrap_or(&empty);
    let mut out = Map::new();
    let added = config.keys().filter(|name| !live.contains_key(*name));
    for name in live.keys().chain(added) {
        if let Some(value) = merge_at(shape.field(name), live.get(name), config.get(name))? {
            out.insert(name.clone(), value);
        }
    }
    Ok((!out.is_empty()).then_some(Value::Object(out)))
}

/// The state of one list merge, after upstream's `visitListItems`.
struct ListMerge<'a> {
    shape: Shape<'a>,
    live: Vec<(&'a Element, &'a Value)>,
    config: Vec<(&'a Element, &'a Value)>,
    /// Live items by key; `None` for a duplicate key, because such items are not merged.
    live_by_key: BTreeMap<&'a Element, Option<&'a Value>>,
    config_keys: BTreeSet<&'a Element>,
    /// The unprocessed keys that both lists have, in the order of the configuration.
    shared: VecDeque<&'a Element>,
    merged: BTreeSet<&'a Element>,
    out: Vec<Value>,
}

fn merge_items(
    shape: Shape<'_>,
    live: &[Value],
    config: &[Value],
) -> Result<Option<Value>, Status> {
    let keyed = |items: &'_ [Value]| -> Vec<Element> {
        items.iter().map(|item| shape.element(item)).collect()
    };
    let live_elements = keyed(live);
    let config_elements = keyed(config);
    let live: Vec<_> = live_elements.iter().zip(live).collect();
    let config: Vec<_> = config_elements.iter().zip(config).collect();
    let mut live_by_key = BTreeMap::new();
    for &(key, item) in &live {
        let is_duplicate = live_by_key.contains_key(key);
        live_by_key.insert(key, (!is_duplicate).then_some(item));
    }
    let config_keys = config_elements.iter().collect();
    let shared = config_elements.iter().filter(|key| live_by_key.contains_key(*key)).collect();
    let merged = BTreeSet::new();
    let out = Vec::new();
    ListMerge { shape, live, config, live_by_key, config_keys, shared, merged, out }.run()
}

impl ListMerge<'_> {
    fn run(mut self) -> Result<Option<Value>, Status> {
        let mut live_index = 0;
        let mut config_index = 0;
        while live_index < self.live.len() || config_index < self.config.len() {
            if let (Some((live_key, _)), Some((config_key, _))) =
                (self.live.get(live_index), self.config.get(config_index))
            {
                if live_key == config_key {
                    self.take_config(config_index)?;
                    live_index += 1;
                    config_index += 1;
                    continue;
                }
                let is_out_of_order = self.shared.front().is_some_and(|next| next != live_key);
                if self.config_keys.contains(live_key) && is_out_of_order {
                    live_index += 1;
                    continue;
                }
            }
            if let Some((key, item)) = self.live.get(live_index) {
                if !self.config_keys.contains(key) {
                    let merged = merge_at(self.shape.item(), Some(item), None)?;
                    self.out.extend(merged);
                    live_index += 1;
                    continue;
                } else if self.merged.contains(key) {
                    live_index += 1;
                }
            }
            if config_index < self.config.len() {
                self.take_config(config_index)?;
                config_index += 1;
            }
        }
        Ok((!self.out.is_empty()).then_some(Value::Array(self.out)))
    }

    fn take_config(&mut self, index: usize) -> Result<(), Status> {
        let (key, item) = self.config[index];
        let live = self.live_by_key.get(key).copied().flatten();
        let merged = merge_at(self.shape.item(), live, Some(item))?;
        self.out.extend(merged);
        if self.shared.front() == Some(&key) {
            self.shared.pop_front();
        }
        self.merged.insert(key);
        Ok(())
    }
}
