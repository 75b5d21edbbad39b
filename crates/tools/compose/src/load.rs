//! Reads a Compose project as `docker compose` does, into the form that `docker compose config`
//! prints.
//!
//! ```text
//! discover ─▶ for each file: yaml ─▶ interpolate ─▶ include, extends ─▶ merge ─▶ long_form ─▶ schema
//!          ─▶ defaults, paths ─▶ values of the right type ─▶ profiles ─▶ consistency ─▶ env_file
//! ```
//! The order of these steps decides what a file means, so it is the same as in Compose. Messages
//! name keys and lines, but never quote free text, because it may be a password.
//!
//! For a cluster of servers, `tracker` adds the values that the cluster has `stored`, and `marks`
//! shows which texts came from variables.

mod consistency;
mod defaults;
mod discover;
mod dotenv;
mod environment;
mod extends;
mod interpolate;
mod long_form;
pub(crate) mod marks;
mod merge;
mod model;
mod paths;
mod reader;
mod scalar;
mod schema;
mod shape;
mod short_syntax;
pub(crate) mod stored;
#[cfg(test)]
mod tests;
pub(crate) mod tracker;
mod tree;
mod values;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Result, bail};
use serde_json::{Map, Value};

pub(crate) use self::discover::DEFAULT_FILES;
use self::model::Scope;
pub(crate) use self::paths::clean as clean_path;
use self::reader::{Contents, Reader, STDIN};
pub(crate) use self::short_syntax::{mount as parse_mount, ports as parse_ports};
use self::tracker::Tracker;
pub(crate) use self::values::words as split_command;
use crate::mapping::Warnings;

pub(crate) type Variables = BTreeMap<String, String>;

/// The flags of `docker compose` that decide what is read.
#[derive(Debug, Default, Clone)]
pub struct Options {
    /// The Compose files, where `-` is standard input. By default `COMPOSE_FILE`, or the usual
    /// names.
    pub files: Vec<PathBuf>,
    /// The files of variables. By default `COMPOSE_ENV_FILES`, or `.env`.
    pub env_files: Vec<PathBuf>,
    pub project_name: Option<String>,
    /// The directory that paths are relative to. By default, the directory of the first file.
    pub project_directory: Option<PathBuf>,
    /// The active profiles. By default `COMPOSE_PROFILES`.
    pub profiles: Vec<String>,
    /// Services that the command names, which activates their profiles.
    pub services: Vec<String>,
    /// Stands in for the current directory of the process.
    pub current_dir: Option<PathBuf>,
    /// Stands in for the environment of the process.
    pub environment: Option<BTreeMap<String, String>>,
}

/// A valid project.
#[derive(Clone)]
pub struct Loaded {
    /// The name that Compose gives the project.
    pub name: String,
    /// The project name that Kontiki 0.1 used, and named volumes after. It is not normalized by
    /// Compose's rules, and ignores `COMPOSE_PROJECT_NAME`.
    pub former_name: String,
    /// The directory that paths were relative to.
    pub folder: PathBuf,
    /// The Compose files, where `-` is standard input.
    pub files: Vec<PathBuf>,
    /// The mounted paths that were relative to a directory or to `~`, each with the text in the
    /// file.
    pub relative_paths: BTreeMap<PathBuf, String>,
    /// What `docker compose config --format json` prints, with these differences:
    ///
    /// - `$` is not doubled.
    /// - Extensions (`x-`) and `models` are kept.
    /// - `label_file` is resolved and removed, like `env_file`.
    /// - A secret or config from a variable has the value of that variable as its `content`.
    pub document: Value,
    /// The services that no active profile enables. Their `env_file` and `label_file` are not read.
    pub disabled: Map<String, Value>,
    /// All top-level `volumes`, also those that `document` lacks because no enabled service uses
    /// them.
    pub volumes: Value,
    /// Variables of the environment and of `.env`.
    pub variables: BTreeMap<String, String>,
    /// What the project was loaded from, if it was loaded with the values of a cluster of servers.
    pub(crate) for_servers: Option<Input>,
}

impl Loaded {
    /// The enabled services.
    pub(crate) fn services(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.document["services"].as_object().into_iter().flatten()
    }

    /// The names of the enabled services among `named`, and, with `with_dependencies`, of their
    /// dependencies. An empty `named` selects all services.
    pub(crate) fn names(&self, named: &[String], with_dependencies: bool) -> BTreeSet<String> {
        let mut pending: Vec<&String> = named.iter().collect();
        if named.is_empty() {
            pending.extend(self.services().map(|(name, _)| name));
        }
        let mut found = BTreeSet::new();
        while let Some(name) = pending.pop() {
            if let Some(service) = self.document["services"].get(name)
                && found.insert(name.clone())
                && with_dependencies
            {
                pending.extend(service["depends_on"].as_object().into_iter().flat_map(Map::keys));
            }
        }
        found
    }

    /// Keeps only the services of [`Self::names`], and what they use.
    pub(crate) fn select(&mut self, named: &[String], with_dependencies: bool) {
        let names = self.names(named, with_dependencies);
        if let Some(services) = self.document["services"].as_object_mut() {
            services.retain(|name, _| names.contains(name));
        }
        consistency::drop_unused(&mut self.document);
    }
}

/// The error that no Compose file was named or found.
#[derive(Debug)]
pub struct NoFile;

impl fmt::Display for NoFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("no compose.yaml in the current directory or above it. Specify a file with -f.")
    }
}

impl std::error::Error for NoFile {}

/// Reads a project's files.
pub fn load(options: &Options, warnings: &Warnings) -> Result<Loaded> {
    Input::new(options.clone()).load(None, warnings)
}

/// A project's files, which a command can load several times. Each file is only read once, because
/// it may be a pipe.
#[derive(Clone)]
pub(crate) struct Input {
    options: Options,
    contents: Rc<Contents>,
}

/// A project's parsed files, before any variable in them is replaced.
struct Discovered {
    paths: Vec<PathBuf>,
    files: Vec<model::File>,
    folder: PathBuf,
    name: String,
    former_name: String,
    variables: Variables,
}

impl Input {
    pub fn new(options: Options) -> Self {
        Self { options, contents: Rc::default() }
    }

    /// A project with this document as its only file, and without an env file.
    pub fn of_document(name: &str, document: &Value) -> Self {
        let input = Self::new(Options {
            files: vec![STDIN.into()],
            env_files: vec!["/dev/null".into()],
            project_name: Some(name.to_owned()),
            ..Options::default()
        });
        input.contents.borrow_mut().insert(STDIN.into(), document.to_string().into_bytes());
        input
    }

    pub fn options(&self) -> &Options {
        &self.options
    }

    fn environment(&self) -> Variables {
        self.options.environment.clone().unwrap_or_else(process_environment)
    }

    fn reader<'a>(
        &'a self,
        tracker: Option<&'a Tracker<'a>>,
        warnings: &'a Warnings,
    ) -> Reader<'a> {
        let mut reader = Reader::new(warnings, self.environment().get("HOME").map(PathBuf::from));
        reader.contents = Some(&self.contents);
        reader.tracker = tracker;
        reader
    }

    fn discover(&self, reader: &Reader<'_>) -> Result<Discovered> {
        let options = &self.options;
        let mut variables = self.environment();
        let (paths, folder) = discover::files(options, &mut variables, reader)?;
        if let Some(tracker) = reader.tracker {
            tracker.folder.replace(folder.clone());
        }
        let files =
            paths.iter().map(|path| model::File::read(path, reader)).collect::<Result<Vec<_>>>()?;
        // The name selects the cluster's values, so it cannot depend on them.
        let (name, former_name) =
            reader.untracked(|| discover::names(options, &files, &folder, &variables, reader))?;
        variables.insert("COMPOSE_PROJECT_NAME".to_owned(), name.clone());
        Ok(Discovered { paths, files, folder, name, former_name, variables })
    }

    /// The project's name and its former name. This needs no variables but those in `name`.
    pub fn names(&self) -> Result<(String, String)> {
        let found = self.discover(&self.reader(None, &Warnings::default()))?;
        Ok((found.name, found.former_name))
    }

    /// Loads the project. A `tracker` adds the values of a cluster of servers.
    pub fn load(&self, tracker: Option<&Tracker<'_>>, warnings: &Warnings) -> Result<Loaded> {
        let reader = self.reader(tracker, warnings);
        let Discovered { paths, files, folder, name, former_name, variables } =
            self.discover(&reader)?;
        let scope = Scope { folder: &folder, variables: &variables, reader: &reader };
        let mut document = convert(files, scope, &name)?;
        let disabled = take_disabled(&mut document, &self.options, &variables)?;
        consistency::check_project(&document, &disabled)?;
        let volumes = document["volumes"].clone();
        consistency::drop_unused(&mut document);
        environment::resolve(&mut document, &variables, &reader)?;
        let relative_paths = reader.relative_paths.take();
        Ok(Loaded {
            name,
            former_name,
            folder,
            files: paths,
            relative_paths,
            document,
            disabled,
            volumes,
            variables,
            for_servers: tracker.is_some().then(|| self.clone()),
        })
    }

    /// The document with [`marks`]. It has the services of all profiles, and their `env_file` and
    /// their variables without a value are not resolved.
    pub fn load_marked(&self, tracker: &Tracker<'_>) -> Result<Value> {
        let warnings = Warnings::default();
        let mut reader = self.reader(Some(tracker), &warnings);
        reader.marks = true;
        let Discovered { files, folder, name, variables, .. } = self.discover(&reader)?;
        convert(files, Scope { folder: &folder, variables: &variables, reader: &reader }, &name)
    }
}

/// Merges files into one document whose values have the right types.
fn convert(files: Vec<model::File>, scope: Scope<'_>, name: &str) -> Result<Value> {
    let mut document = model::build(files, scope, &[])?;
    if document.as_object().is_none_or(Map::is_empty) {
        bail!("the Compose file is empty");
    }
    defaults::complete(&mut document, name);
    schema::PROJECT.convert(document, "", scope.reader)
}

/// Finds a project's Compose files without reading them.
pub(crate) fn paths(options: &Options) -> Result<Vec<PathBuf>> {
    let mut variables = options.environment.clone().unwrap_or_else(process_environment);
    let warnings = Warnings::default();
    let reader = Reader::new(&warnings, None);
    Ok(discover::files(options, &mut variables, &reader)?.0)
}

/// Reads files of variables that a command names. Later files override earlier ones. Their values
/// can refer to the variables of `outer`.
pub(crate) fn read_env_files(
    paths: &[PathBuf],
    outer: &Variables,
    warnings: &Warnings,
) -> Result<Variables> {
    let reader = Reader::new(warnings, None);
    let mut found = Variables::new();
    for path in paths {
        dotenv::read(path, dotenv::Format::Compose, &[outer], &mut found, &reader)?;
    }
    Ok(found)
}

/// Reads a file, or standard input for `-`. UTF-16 is converted, and a byte order mark is removed.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>> {
    Reader::new(&Warnings::default(), None).bytes(path)
}

/// The variables of this process, except for those that are not UTF-8.
pub(crate) fn process_environment() -> Variables {
    let text = |text: std::ffi::OsString| text.into_string().ok();
    std::env::vars_os().filter_map(|(name, value)| text(name).zip(text(value))).collect()
}

/// Removes and returns the services that no active profile enables.
fn take_disabled(
    document: &mut Value,
    options: &Options,
    variables: &Variables,
) -> Result<Map<String, Value>> {
    let mut active = options.profiles.clone();
    if let ([], Some(list)) = (&active[..], variables.get("COMPOSE_PROFILES")) {
        active = list.split(',').map(|it| it.trim().to_owned()).collect();
    }
    let is_enabled = |service: &Value, active: &[String]| {
        let mut own = tree::texts(&service["profiles"]).peekable();
        own.peek().is_none() || own.any(|own| active.iter().any(|it| it == own || it == "*"))
    };
    let services = tree::into_fields(document["services"].take());
    let mut implied = Vec::new();
    for name in &options.services {
        match services.get(name) {
            None => bail!("there is no service {name:?}"),
            Some(service) if is_enabled(service, &active) => {}
            Some(service) => implied.extend(tree::texts(&service["profiles"]).map(str::to_owned)),
        }
    }
    active.extend(implied);
    let (enabled, disabled) = services.into_iter().partition(|(_, it)| is_enabled(it, &active));
    document["services"] = Value::Object(enabled);
    Ok(disabled)
}
