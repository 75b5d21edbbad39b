//! Builds one document from a list of Compose files and the files that they `include`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::{Value, json};

use super::dotenv::{self, Format};
use super::reader::{Reader, show};
use super::stored::DEFAULT_ENV_FILE;
use super::yaml::{self, Document, Resets};
use super::{
    Variables, consistency, defaults, environment, extends, interpolate, long_form, merge, paths,
    schema, tree,
};

/// Maximum depth of files that include each other.
const MAX_INCLUDE_DEPTH: usize = 64;
/// The sections that `include` takes from a file.
const SECTIONS: [&str; 6] = ["services", "networks", "volumes", "secrets", "configs", "models"];

/// A parsed Compose file.
pub struct File {
    pub path: PathBuf,
    pub documents: Vec<Document>,
}

impl File {
    pub fn read(path: &Path, reader: &Reader<'_>) -> Result<Self> {
        let text = String::from_utf8(reader.bytes(path)?).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            let line = valid.split(|byte| *byte == b'\n').count();
            anyhow!("line {line} is not UTF-8 text. Save the file as UTF-8.")
        });
        let documents = text.and_then(|text| yaml::parse(&text, reader));
        Ok(Self { path: path.to_owned(), documents: documents.with_context(|| show(path))? })
    }
}

/// The context in which the files of a project, or of an included one, are read.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    /// The directory that paths are relative to.
    pub folder: &'a Path,
    pub variables: &'a Variables,
    pub reader: &'a Reader<'a>,
}

/// Merges files into a document in long form with absolute paths. `including` are the files that
/// led to these.
pub fn build(files: Vec<File>, scope: Scope<'_>, including: &[&Path]) -> Result<Value> {
    let mut model = json!({});
    for File { path, documents } in files {
        if including.contains(&path.as_path()) {
            bail!("{} includes itself", show(&path));
        }
        let including = [including, &[path.as_path()]].concat();
        for document in documents {
            add(&mut model, document, scope, &including).with_context(|| show(&path))?;
        }
    }
    defaults::fill(&mut model);
    consistency::check_entries(&mut model)?;
    paths::resolve(&mut model, scope.folder, scope.reader);
    if !scope.reader.marks {
        environment::pass_on(&mut model, scope.variables, scope.reader)?;
    }
    Ok(model)
}

fn add(model: &mut Value, document: Document, scope: Scope<'_>, including: &[&Path]) -> Result<()> {
    let Document { mut value, resets } = document;
    interpolate::document(&mut value, "", scope.variables, scope.reader)?;
    if let Some(entries) = tree::take(&mut value, "include").filter(|it| !it.is_null()) {
        let Value::Array(entries) = entries else {
            bail!("include: expected a list");
        };
        for (idx, entry) in entries.into_iter().enumerate() {
            let included =
                include(entry, scope, including).with_context(|| format!("include[{idx}]"))?;
            import(included, &mut value, &resets)?;
        }
    }
    resets.apply(&[], model);
    extends::resolve(&mut value, &resets, scope)?;
    overlay(model, value, scope.reader)?;
    schema::PROJECT.check(model, "")?;
    tree::take(model, "version");
    Ok(())
}

/// Merges a document into a model, and brings the result into long form.
pub fn overlay(model: &mut Value, document: Value, reader: &Reader<'_>) -> Result<()> {
    merge::merge(model, document, &[])?;
    reader.spend_on(model)?;
    long_form::expand(model, reader)?;
    merge::deduplicate(model);
    Ok(())
}

/// Builds the project that an entry of `include` names, with its own directory and its own `.env`.
fn include(entry: Value, scope: Scope<'_>, including: &[&Path]) -> Result<Value> {
    if including.len() > MAX_INCLUDE_DEPTH {
        bail!("includes are nested more than {MAX_INCLUDE_DEPTH} deep");
    }
    let entry = if entry.is_string() { json!({"path": entry}) } else { entry };
    schema::INCLUDE.check(&entry, "")?;
    let reader = scope.reader;
    let locate = |key: &str| -> Result<Vec<PathBuf>> {
        tree::texts(&entry[key])
            .map(|path| paths::local_file(scope.folder, Path::new(path)))
            .collect()
    };
    let files = locate("path")?;
    let folders = locate("project_directory")?;
    let mut env_files = locate("env_file")?;
    let folder = folders
        .first()
        .map(PathBuf::as_path)
        .or_else(|| files.first()?.parent())
        .context("path names no file")?;
    let is_required = !env_files.is_empty();
    if !is_required {
        // A directory with this name is usually a Python environment.
        env_files.extend(Some(folder.join(DEFAULT_ENV_FILE)).filter(|path| !path.is_dir()));
    }
    let mut variables = reader.copy(scope.variables)?;
    let mut found = Variables::new();
    for path in env_files {
        let outer = [&variables];
        dotenv::read_env_file(&path, Format::Compose, is_required, &outer, &mut found, reader)?;
    }
    // The variables of the including project take precedence, also if only the cluster has them.
    for (name, value) in found {
        if reader.tracker.is_none_or(|it| !it.has_file_variable(&name)) {
            variables.entry(name).or_insert(value);
        }
    }
    let files = files.iter().map(|path| File::read(path, reader)).collect::<Result<_>>()?;
    build(files, Scope { folder, variables: &variables, reader }, including)
}

/// Adds the definitions of an included project to a document. The document's own definition of the
/// same name overrides the included one.
fn import(mut included: Value, document: &mut Value, resets: &Resets) -> Result<()> {
    for section in SECTIONS {
        let Some(entries) = tree::take(&mut included, section) else {
            continue;
        };
        tree::set_default(document, section, json!({}));
        let own = document[section]
            .as_object_mut()
            .with_context(|| format!("{section}: expected a mapping"))?;
        for (name, mut entry) in tree::into_fields(entries) {
            if let Some(overriding) = own.remove(&name) {
                resets.apply(&[section, &name], &mut entry);
                merge::merge(&mut entry, overriding, &[section, &name])?;
            }
            own.insert(name, entry);
        }
    }
    Ok(())
}
