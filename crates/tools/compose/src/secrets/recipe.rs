//! Says how the keys of a Secret follow from the project's values. A recipe has only names and text
//! of the Compose files, and no value.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::names::config_map_key;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::load::stored::{Stored, values};
use crate::load::{Variables, marks};

/// The annotation of a Secret with its [`Recipe`].
pub const RECIPE: &str = "kontiki.io/compose-recipe";
/// The internal key that passes the recipe of a config or secret on to the conversion.
pub const RECIPE_KEY: &str = "x-#recipe";
/// The limit for the templates of one recipe. All annotations of an object may take 256 KiB, and
/// JSON makes a text longer.
pub(super) const MAX_TEMPLATE_BYTES: usize = 32 << 10;

/// A value of the project: the key of its env file if it is a line of one, and its name.
pub(super) type ValueId = (Option<String>, String);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Recipe {
    /// The env files whose lines become keys. Later files override earlier ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
    /// These rules override the files.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<String, Rule>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Rule {
    /// A text with variables, in the syntax of Compose files.
    Template(String),
    /// The variable with the name of the key. Without that variable, the key is absent.
    PassedOn,
    /// Only `up` changes the key.
    Fixed,
}

pub(super) fn is_valid_key(name: &str) -> bool {
    config_map_key(name).is_empty()
}

impl Recipe {
    pub fn of(object: &Value) -> Result<Option<Self>> {
        Ok(Meta::new(object).annotation(RECIPE).map(serde_json::from_str).transpose()?)
    }

    pub fn to_text(&self) -> String {
        json!(self).to_string()
    }

    /// The keys that depend on any of these values.
    pub fn keys_using(&self, ids: &BTreeSet<ValueId>) -> BTreeSet<String> {
        let is_among = |name: &str| ids.contains(&(None, name.to_owned()));
        let ruled = self.keys.iter().filter(|(key, rule)| match rule {
            Rule::Template(template) => marks::variables(template).any(is_among),
            Rule::PassedOn => is_among(key.as_str()),
            Rule::Fixed => false,
        });
        let lines = ids.iter().filter(|(file, name)| {
            file.as_ref().is_some_and(|it| self.files.contains(it))
                && !self.keys.contains_key(name)
                && is_valid_key(name)
        });
        ruled.map(|(key, _)| key).chain(lines.map(|(_, name)| name)).cloned().collect()
    }

    /// The value of a key, once the project's values have changed from `before` to `after`.
    pub fn value(&self, key: &str, before: &Stored, after: &Stored) -> Result<Option<String>> {
        let entry = match self.keys.get(key) {
            Some(Rule::Template(template)) => {
                let old = values(&before.variables);
                return reevaluate(template, &[&old], &[&values(&after.variables)]).map(Some);
            }
            Some(Rule::PassedOn | Rule::Fixed) => after.variables.get(key),
            None => self.files.iter().rev().find_map(|file| after.files.get(file)?.get(key)),
        };
        Ok(entry.map(|it| it.value.clone()))
    }
}

/// Evaluates a template with new values. Fails if a variable without a default has gone.
pub(super) fn reevaluate(
    template: &str,
    before: &[&Variables],
    after: &[&Variables],
) -> Result<String> {
    let n_earlier_gaps = marks::evaluate(template, before).map_or(usize::MAX, |it| it.1);
    let (text, n_gaps) = marks::evaluate(template, after)?;
    ensure!(
        n_gaps <= n_earlier_gaps,
        "the variable is in use, and has no default. To let `.env` replace its value, use `unset \
         --keep`. To make it empty, use `set --allow-empty`."
    );
    Ok(text)
}
