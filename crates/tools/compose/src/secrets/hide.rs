//! Takes the values of variables out of a loaded project, by comparing it with the marked project.
//!
//! A text that depends on a variable moves as a whole into the Secret of its container, which the
//! container imports as its environment. A word of a command becomes an additional variable:
//!
//! - In `command` and `entrypoint`, Kubernetes expands `$(NAME)`.
//! - In health checks and hooks, Kubernetes expands no variable of a Secret, so a shell does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kontiki_apimachinery::json::lenient::{fields, items, text};
use kontiki_apimachinery::names::env_var;
use serde_json::{Value, json};

use super::recipe::{MAX_TEMPLATE_BYTES, RECIPE_KEY, Recipe, Rule, is_valid_key};
use crate::load::marks::{self, BACKUP_HOOKS, has_mark};
use crate::load::stored::{Stored, file_key, values};
use crate::load::{Loaded, Variables};
use crate::shared::FILE_KEY;
use crate::{names, networks};

/// The prefix of the additional variables.
pub(super) const PREFIX: &str = "KONTIKI_SECRET_";
/// Precedes the name of a variable in a text that has to become `$(NAME)`. The conversion would
/// escape that form. Unicode reserves this noncharacter for a program's internal use.
pub(super) const REFERENCE: char = '\u{fdd2}';
const BACKUP_CONTAINER: &str = "backup.kontiki.io/container";

/// The contents of the containers' Secrets, by service.
pub(super) type Environments = BTreeMap<String, Environment>;

#[derive(Default)]
pub(super) struct Environment {
    pub data: Variables,
    pub recipe: Recipe,
}

enum Word {
    Plain(String),
    /// The name of the variable that has the word.
    Hidden(String),
}

struct Hider<'a> {
    /// The values that the cluster will store.
    variables: Variables,
    needs_up: &'a mut BTreeSet<String>,
    environments: Environments,
}

/// Adds the variables that `secret set` cannot apply to `stored.needs_up`.
pub(super) fn hide(loaded: &mut Loaded, marked: &Value, stored: &mut Stored) -> Environments {
    let mut hider = Hider {
        variables: values(&stored.variables),
        needs_up: &mut stored.needs_up,
        environments: Environments::new(),
    };
    let services = Vec::from_iter(loaded.services().map(|(name, _)| name.clone()));
    for name in &services {
        let service = &mut loaded.document["services"][name];
        let marked = &marked["services"][name];
        hider.environment(name, service, marked, &loaded.folder);
        hider.commands(name, service, marked);
        hider.health_check(name, service, marked);
        hider.hooks(name, service, marked);
        hider.backup_hooks(name, service, marked, &services);
    }
    for section in ["configs", "secrets"] {
        let entries = loaded.document.get_mut(section).and_then(Value::as_object_mut);
        for (key, entry) in entries.into_iter().flatten() {
            hider.file(entry, &marked[section][key]);
        }
    }
    hider.environments
}

fn strings(list: &Value) -> Vec<String> {
    items(list).iter().map(|it| text(it).to_owned()).collect()
}

impl Hider<'_> {
    /// The rule for a text. The template is only used if it reproduces the text. It does not if,
    /// for example, a value has quotes that the splitting of a command removed.
    fn rule(&mut self, marked: &str, real: &str, spare_bytes: usize) -> Rule {
        let template = marks::template(marked);
        let evaluated = marks::evaluate(&template, &[&self.variables]);
        if template.len() <= spare_bytes && evaluated.is_ok_and(|it| it.0 == real) {
            return Rule::Template(template);
        }
        self.leave_to_up(marked);
        Rule::Fixed
    }

    fn leave_to_up(&mut self, marked: &str) {
        self.needs_up.extend(marks::variables(&marks::template(marked)).map(str::to_owned));
    }

    fn of(&mut self, service: &str) -> &mut Environment {
        self.environments.entry(service.to_owned()).or_default()
    }

    /// Adds a key to a service's Secret. Without a marked text, only `up` changes the key.
    fn add(&mut self, service: &str, key: &str, real: &str, marked: Option<&str>) {
        let used = self.of(service).recipe.keys.values().map(|rule| match rule {
            Rule::Template(template) => template.len(),
            Rule::PassedOn | Rule::Fixed => 0,
        });
        let spare_bytes = MAX_TEMPLATE_BYTES - used.sum::<usize>();
        let rule = marked.map_or(Rule::Fixed, |it| self.rule(it, real, spare_bytes));
        let environment = self.of(service);
        environment.data.insert(key.to_owned(), real.to_owned());
        environment.recipe.keys.insert(key.to_owned(), rule);
    }

    fn environment(&mut self, name: &str, service: &mut Value, marked: &Value, folder: &Path) {
        let files = items(&marked["env_file"]).iter();
        let files = Vec::from_iter(files.map(|it| file_key(folder, Path::new(text(&it["path"])))));
        let has_files = !files.is_empty();
        if has_files {
            self.of(name).recipe.files = files;
        }
        let written = &marked["environment"];
        // In a list, a variable can supply the name too.
        for (key, value) in fields(written).filter(|(key, _)| has_mark(key)) {
            self.leave_to_up(key);
            self.leave_to_up(text(value));
        }
        let Some(environment) = service.get_mut("environment").and_then(Value::as_object_mut)
        else {
            return;
        };
        for (idx, (key, real)) in std::mem::take(environment).into_iter().enumerate() {
            let written = written.get(&key);
            let is_literal = written.is_some_and(|it| it.is_string() && *it == real);
            // The conversion leaves out a variable with an invalid name, and says so.
            if is_literal || !env_var(&key).is_empty() {
                if has_files {
                    self.of(name).recipe.keys.insert(key.clone(), Rule::Fixed);
                }
                environment.insert(key, real);
                continue;
            }
            if !is_valid_key(&key) {
                if let Some(real) = real.as_str() {
                    let helper = format!("{PREFIX}ENVIRONMENT_{idx}");
                    self.add(name, &helper, real, written.and_then(Value::as_str));
                    environment.insert(key, format!("{REFERENCE}{helper}").into());
                }
                continue;
            }
            if let Some(Value::String(marked)) = written {
                self.add(name, &key, text(&real), Some(marked));
                continue;
            }
            let own = self.of(name);
            if written.is_some() {
                own.recipe.keys.insert(key.clone(), Rule::PassedOn);
            }
            own.data.extend(real.as_str().map(|real| (key, real.to_owned())));
        }
    }

    /// Hides the words of a command that depend on variables. Returns `None` if none does.
    fn words(
        &mut self,
        service: &str,
        purpose: &str,
        real: &[String],
        marked: &[String],
    ) -> Option<Vec<Word>> {
        // A value with spaces becomes several words of a command, and an empty value none.
        let are_aligned = real.len() == marked.len()
            && real.iter().zip(marked).all(|(real, marked)| real == marked || has_mark(marked));
        if !are_aligned {
            marked.iter().for_each(|it| self.leave_to_up(it));
        }
        let mut words = Vec::new();
        for (idx, word) in real.iter().enumerate() {
            let own = are_aligned.then(|| marked[idx].as_str());
            if own.map_or_else(|| marked.contains(word), |it| it == word) {
                words.push(Word::Plain(word.clone()));
            } else {
                let helper = format!("{PREFIX}{}_{idx}", purpose.to_ascii_uppercase());
                self.add(service, &helper, word, own);
                words.push(Word::Hidden(helper));
            }
        }
        words.iter().any(|it| matches!(it, Word::Hidden(_))).then_some(words)
    }

    fn commands(&mut self, name: &str, service: &mut Value, marked: &Value) {
        for key in ["entrypoint", "command"] {
            let real = strings(&service[key]);
            let marked = strings(&marked[key]);
            // One empty word switches the image's entry point off.
            if real == [""] {
                marked.iter().for_each(|it| self.leave_to_up(it));
            } else if let Some(words) = self.words(name, key, &real, &marked) {
                let words = words.into_iter().map(|word| match word {
                    Word::Plain(text) => text,
                    Word::Hidden(helper) => format!("{REFERENCE}{helper}"),
                });
                service[key] = words.collect();
            }
        }
    }

    /// A shell script that runs a command, and takes the hidden words from the environment. Returns
    /// `None` if the command has only text and defaults of the Compose file, so that an image needs
    /// no shell then.
    fn script_for_words(
        &mut self,
        service: &str,
        purpose: &str,
        real: &[String],
        marked: &[String],
    ) -> Option<String> {
        let is_default = |(real, marked): (&String, &String)| {
            marks::evaluate(&marks::template(marked), &[]).is_ok_and(|it| it.0 == *real)
        };
        if real.len() == marked.len() && real.iter().zip(marked).all(is_default) {
            marked.iter().for_each(|it| self.leave_to_up(it));
            return None;
        }
        let mut script = "exec".to_owned();
        for word in self.words(service, purpose, real, marked)? {
            script += &match word {
                Word::Plain(text) => format!(" '{}'", text.replace('\'', r"'\''")),
                Word::Hidden(helper) => format!(" \"${helper}\""),
            };
        }
        Some(script)
    }

    /// A shell script that runs the script `real`, if that depends on variables.
    fn script(&mut self, service: &str, purpose: &str, real: &str, marked: &str) -> Option<String> {
        if real == marked {
            return None;
        }
        let helper = format!("{PREFIX}{}", purpose.to_ascii_uppercase());
        self.add(service, &helper, real, Some(marked));
        Some(format!("eval \"${helper}\""))
    }

    fn health_check(&mut self, name: &str, service: &mut Value, marked: &Value) {
        let real = strings(&service["healthcheck"]["test"]);
        let marked = strings(&marked["healthcheck"]["test"]);
        let (Some((kind, real)), Some((_, marked))) = (real.split_first(), marked.split_first())
        else {
            return;
        };
        let script = match (kind.as_str(), real, marked) {
            ("CMD-SHELL", [real], [marked]) => self.script(name, "healthcheck", real, marked),
            ("CMD-SHELL", ..) => {
                let shell = ["/bin/sh".to_owned(), "-c".to_owned()];
                let real = [&shell, real].concat();
                self.script_for_words(name, "healthcheck", &real, &[&shell, marked].concat())
            }
            ("CMD", ..) => self.script_for_words(name, "healthcheck", real, marked),
            _ => None,
        };
        if let Some(script) = script {
            service["healthcheck"]["test"] = json!(["CMD-SHELL", script]);
        }
    }

    fn hooks(&mut self, name: &str, service: &mut Value, marked: &Value) {
        for key in ["post_start", "pre_stop"] {
            let hooks = service.get_mut(key).and_then(Value::as_array_mut);
            for (idx, hook) in hooks.into_iter().flatten().enumerate() {
                let purpose = format!("{key}_{idx}");
                let marked = hook_words(&marked[key][idx]);
                if let Some(script) =
                    self.script_for_words(name, &purpose, &hook_words(hook), &marked)
                {
                    hook["command"] = json!(["/bin/sh", "-c", script]);
                    hook["environment"] = Value::Null;
                }
            }
        }
    }

    fn backup_hooks(&mut self, name: &str, service: &mut Value, marked: &Value, all: &[String]) {
        // The hooks run in the first container of the pod, unless a label names another one.
        let mut named = ["annotations", "labels"].iter().map(|it| &service[it][BACKUP_CONTAINER]);
        let named = named.find_map(Value::as_str).map(str::trim);
        let named = all.iter().find(|it| Some(names::name(it).as_str()) == named);
        let runner = named.map(String::as_str).or(networks::host_of(service)).unwrap_or(name);
        let runner = runner.to_owned();
        for section in ["labels", "annotations"] {
            for (label, purpose) in BACKUP_HOOKS.into_iter().zip(["backup_before", "backup_after"])
            {
                let marked = text(&marked[section][label]);
                if !has_mark(marked) {
                    continue;
                }
                let real = text(&service[section][label]);
                // A JSON array is a command, and any other text is a script.
                let script = match serde_json::from_str::<Vec<String>>(real) {
                    Ok(words) => {
                        let marked = serde_json::from_str(marked);
                        let marked = marked.unwrap_or_else(|_| Vec::<String>::new());
                        self.script_for_words(&runner, purpose, &words, &marked)
                    }
                    Err(_) => self.script(&runner, purpose, real, marked),
                };
                if let Some(script) = script {
                    service[section][label] = script.into();
                }
            }
        }
    }

    /// Gives a recipe to a config or secret whose content depends on variables.
    fn file(&mut self, entry: &mut Value, marked: &Value) {
        let marked = match entry["environment"].as_str() {
            Some(variable) => marks::mark(&format!("${{{variable}}}")),
            None => text(&marked["content"]).to_owned(),
        };
        if has_mark(&marked) && entry["external"] != true {
            let rule = self.rule(&marked, text(&entry["content"]), MAX_TEMPLATE_BYTES);
            let recipe = Recipe { files: Vec::new(), keys: [(FILE_KEY.to_owned(), rule)].into() };
            entry[RECIPE_KEY] = recipe.to_text().into();
        }
    }
}

/// The command of a hook, preceded by what sets its variables.
fn hook_words(hook: &Value) -> Vec<String> {
    let variables = fields(&hook["environment"]).filter(|(_, value)| !value.is_null());
    let mut words = Vec::from_iter(variables.map(|(name, it)| format!("{name}={}", text(it))));
    if !words.is_empty() {
        words.insert(0, "env".to_owned());
    }
    words.extend(strings(&hook["command"]));
    words
}
