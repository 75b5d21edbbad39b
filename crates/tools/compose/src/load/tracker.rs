//! Decides between the values of this machine and those that a cluster of servers has stored, and
//! records where the project uses each variable.
//!
//! | this machine has | the cluster has a value from | the project gets |
//! |---|---|---|
//! | anything | `secret set` | the cluster's value |
//! | a value | anywhere else | this machine's value |
//! | no value, or an empty one | an env file | the cluster's value |
//! | no value, or an empty one | the shell | the file's default, or else the cluster's value |

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::dotenv::{self, Format, Templates};
use super::reader::Reader;
use super::stored::{self, DEFAULT_ENV_FILE, Entries, Entry, Source, Stored};
use super::{Variables, interpolate, marks};

/// The variables that describe the checkout or the caller, and are no setting of the project.
pub const AMBIENT: [&str; 3] = ["COMPOSE_PROJECT_NAME", "HOME", "PWD"];
/// Stands in for missing values with [`Purpose::Names`]. It is a valid name, number, port and size.
const PLACEHOLDER: &str = "1";

/// What a project is loaded for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A release, in which the values of this machine replace those of the cluster.
    Release,
    /// A one-off container. This machine only adds the values that the cluster lacks.
    OneOff,
    /// Only the names of the services matter, so missing values get a placeholder.
    Names,
}

/// Where a variable is used.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    /// In the value of a line of an env file.
    #[default]
    EnvFile,
    /// In a top-level extension, which usually holds YAML anchors.
    Extension,
    /// Below a key of a service, or below a top-level key if `service` is `None`.
    Key { service: Option<String>, key: String, can_hide: bool },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Use {
    pub place: Place,
    /// Whether the file says what applies without the variable. An empty default does not count.
    pub has_default: bool,
    /// Whether the variable was unset or empty, and the cluster had no value for it either.
    pub is_missing: bool,
}

/// What a load has found out.
#[derive(Default)]
pub struct Usage {
    pub uses: BTreeMap<String, BTreeSet<Use>>,
    /// The lines of `.env`, or of the files that replace it; `None` if there is no such file.
    pub project_lines: Option<Templates>,
    /// See [`Stored::commands`].
    pub commands: BTreeSet<String>,
    /// The resulting lines of each `env_file`.
    pub files: BTreeMap<String, Entries>,
    /// The files of which neither this machine nor the cluster has a copy.
    pub absent_files: BTreeSet<String>,
    /// The variables that this machine lacks, and that have the cluster's value instead.
    pub kept: BTreeSet<String>,
    /// Like `kept`, for the lines of env files: the key of the file, and the name.
    pub kept_lines: BTreeSet<(String, String)>,
    /// The lines of env files that differ from a value of `secret set`.
    pub overridden_lines: BTreeSet<(String, String)>,
}

pub struct Tracker<'a> {
    stored: &'a Stored,
    purpose: Purpose,
    pub(super) folder: RefCell<PathBuf>,
    pub(super) place: RefCell<Place>,
    pub(super) usage: RefCell<Usage>,
}

impl<'a> Tracker<'a> {
    pub fn new(stored: &'a Stored, purpose: Purpose) -> Self {
        Self {
            stored,
            purpose,
            folder: RefCell::default(),
            place: RefCell::default(),
            usage: RefCell::default(),
        }
    }

    pub fn into_usage(self) -> Usage {
        self.usage.into_inner()
    }

    /// The value of a variable, of which this machine has the value `local`.
    pub(super) fn resolve<'v>(
        &'v self,
        name: &str,
        local: Option<&'v str>,
        has_default: bool,
    ) -> Option<&'v str> {
        let mut usage = self.usage.borrow_mut();
        let is_lacking = local.is_none_or(str::is_empty);
        let stored = self.stored.variables.get(name).filter(|entry| match entry.source {
            Source::Set => true,
            _ if self.purpose == Purpose::OneOff && !AMBIENT.contains(&name) => true,
            Source::File => is_lacking,
            Source::Shell => is_lacking && !has_default,
        });
        if is_lacking && stored.is_some_and(|it| it.source != Source::Set) {
            usage.kept.insert(name.to_owned());
        }
        let is_missing = is_lacking && stored.is_none();
        let place = self.place.borrow().clone();
        let uses = usage.uses.entry(name.to_owned()).or_default();
        uses.insert(Use { place, has_default, is_missing });
        if is_missing && !has_default && self.purpose == Purpose::Names {
            return Some(PLACEHOLDER);
        }
        stored.map(|it| it.value.as_str()).or(local)
    }

    /// Whether the cluster has a project variable that a missing `.env` would have set.
    pub(super) fn has_file_variable(&self, name: &str) -> bool {
        self.stored.variables.get(name).is_some_and(|it| it.source == Source::File)
    }

    /// Like [`dotenv::read`], but combines the file with the cluster's copy of it.
    pub(super) fn read_file(
        &self,
        path: &Path,
        format: Format,
        is_required: bool,
        outer: &[&Variables],
        into: &mut Variables,
        reader: &Reader<'_>,
    ) -> Result<()> {
        self.place.replace(Place::EnvFile);
        let key = stored::file_key(&self.folder.borrow(), path);
        let no_entries = Entries::new();
        let copy = self.stored.files.get(&key).unwrap_or(&no_entries);
        let set = stored::set_entries(copy).map(|(name, it)| (name.clone(), it.value.clone()));
        let set = Variables::from_iter(set);
        let outer = [&[&set], outer].concat();
        let is_known = self.stored.files.contains_key(&key)
            || key == DEFAULT_ENV_FILE
                && stored::set_entries(&self.stored.variables).next().is_some();
        let mut entries = Entries::new();
        if path.exists() {
            for (name, template) in dotenv::read(path, format, &outer, into, reader)? {
                let value = into[&name].clone();
                entries.insert(name, Entry { value, source: Source::File, template });
            }
        } else if !is_known {
            if is_required && self.purpose != Purpose::Names {
                let read = dotenv::read(path, format, &outer, into, reader);
                read.context("the cluster has no copy of this file")?;
            }
            self.usage.borrow_mut().absent_files.insert(key);
            return Ok(());
        }
        // A value that was set for the whole project also applies to a line that is new to the
        // cluster.
        let inherited = stored::set_entries(&self.stored.variables).filter(|(name, _)| {
            !copy.contains_key(*name) && (key == DEFAULT_ENV_FILE || entries.contains_key(*name))
        });
        let inherited = Vec::from_iter(inherited);
        let copied_values = stored::values(copy);
        let sources = [&outer[..], &[&copied_values]].concat();
        for (name, stored) in copy.iter().chain(inherited) {
            let local = entries.get(name).map(|it| it.value.as_str()).filter(|it| !it.is_empty());
            let line = (key.clone(), name.clone());
            let mut entry = stored.clone();
            match (stored.source, local) {
                (Source::Set, Some(local)) if local != stored.value => {
                    self.usage.borrow_mut().overridden_lines.insert(line);
                }
                (Source::Set, _) => {}
                (_, Some(_)) if self.purpose != Purpose::OneOff => continue,
                _ => {
                    // The variables that the line refers to may have changed, or may differ from
                    // service to service.
                    if let Some(template) = &stored.template
                        && !marks::variables(template).any(|it| it == name)
                    {
                        entry.value = interpolate::text(template, &sources, reader)?;
                    }
                    if local.is_none() && !entry.value.is_empty() {
                        self.usage.borrow_mut().kept_lines.insert(line);
                    }
                }
            }
            reader.spend(1, entry.value.len())?;
            entries.insert(name.clone(), entry);
        }
        into.extend(stored::values(&entries));
        self.usage.borrow_mut().files.insert(key, entries);
        Ok(())
    }
}
