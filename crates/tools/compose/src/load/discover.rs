//! Finds a project's files, variables, directory and name from the flags, the `COMPOSE_*` variables
//! and the usual names.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::dotenv::{self, Format};
use super::model::File;
use super::reader::{Reader, STDIN, show};
use super::{NoFile, Options, Variables, interpolate, paths};

/// The default file names, in order of preference.
pub const DEFAULT_FILES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// The files that are merged into a default file, whichever name that has, in order of preference.
const OVERRIDE_FILES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The Compose files and the project's directory. Adds the variables of `.env`, or of the files
/// that replace it.
pub fn files(
    options: &Options,
    variables: &mut Variables,
    reader: &Reader<'_>,
) -> Result<(Vec<PathBuf>, PathBuf)> {
    let current = match &options.current_dir {
        Some(current) => current.clone(),
        None => current_dir(variables)?,
    };
    variables.entry("PWD".to_owned()).or_insert_with(|| current.to_string_lossy().into_owned());
    let locate = |path: &Path| {
        if path == Path::new(STDIN) {
            Ok(path.to_owned())
        } else {
            paths::local_file(&current, path)
        }
    };
    let folder_of = |files: &[PathBuf]| match &options.project_directory {
        Some(folder) => paths::clean(&current.join(folder)),
        None => {
            let first = files.iter().find(|path| path.is_absolute());
            first.and_then(|path| path.parent()).unwrap_or(&current).to_owned()
        }
    };
    let mut files = options.files.iter().map(|path| locate(path)).collect::<Result<Vec<_>>>()?;

    let mut env_files = options.env_files.clone();
    if let ([], Some(list)) = (&env_files[..], variables.get("COMPOSE_ENV_FILES")) {
        env_files = list.split(',').filter(|it| !it.is_empty()).map(PathBuf::from).collect();
    }
    let uses_default = env_files.is_empty() && !is_default_env_disabled(variables)?;
    let start = folder_of(&files);
    if uses_default {
        env_files.extend(default_env_file(&start));
    }
    let env_files = env_files.iter().map(|path| current.join(paths::expand_home(path, reader)));
    add_variables(env_files, variables, reader)?;

    if files.is_empty() {
        files = match variables.get("COMPOSE_FILE") {
            Some(list) if list.is_empty() => {
                bail!("COMPOSE_FILE is empty. Name a file in it, or unset it.")
            }
            Some(list) => {
                let separator = variables.get("COMPOSE_PATH_SEPARATOR").filter(|it| !it.is_empty());
                let list = list.split(separator.map_or(":", String::as_str));
                list.map(|path| locate(Path::new(path))).collect::<Result<_>>()?
            }
            None => default_files(&start, reader)?,
        };
    }
    // The first `.env` can lead to a project in another directory, whose own `.env` then adds what
    // is still unset.
    let folder = folder_of(&files);
    if uses_default && folder != start {
        add_variables(default_env_file(&folder), variables, reader)?;
    }
    Ok((files, folder))
}

/// The current directory as the shell names it, since a project in a linked directory is named
/// after the link.
fn current_dir(variables: &Variables) -> Result<PathBuf> {
    let real = std::env::current_dir().context("cannot find the current directory")?;
    let logical = variables.get("PWD").map(|it| paths::clean(Path::new(it)));
    let is_same =
        |path: &PathBuf| path.is_absolute() && path.canonicalize().is_ok_and(|it| it == real);
    Ok(logical.filter(is_same).unwrap_or(real))
}

fn is_default_env_disabled(variables: &Variables) -> Result<bool> {
    match variables.get("COMPOSE_DISABLE_ENV_FILE").map(String::as_str) {
        Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
        None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
        Some(_) => bail!("COMPOSE_DISABLE_ENV_FILE: expected true or false"),
    }
}

/// The `.env` file of a directory. A directory with that name is skipped: it is usually a Python
/// environment.
fn default_env_file(folder: &Path) -> Option<PathBuf> {
    Some(folder.join(".env")).filter(|path| path.exists() && !path.is_dir())
}

/// Adds the variables of env files that are not set yet. Among the files, the last one wins.
fn add_variables(
    files: impl IntoIterator<Item = PathBuf>,
    variables: &mut Variables,
    reader: &Reader<'_>,
) -> Result<()> {
    let mut found = Variables::new();
    for path in files {
        let lines = dotenv::read(&path, Format::Compose, &[&*variables], &mut found, reader)?;
        if let Some(tracker) = reader.tracker {
            tracker.usage.borrow_mut().project_lines.get_or_insert_default().extend(lines);
        }
    }
    for (name, value) in found {
        variables.entry(name).or_insert(value);
    }
    Ok(())
}

/// The default file of the nearest directory that has one, and its override.
fn default_files(start: &Path, reader: &Reader<'_>) -> Result<Vec<PathBuf>> {
    let preferred = |folder: &Path, names: [&str; 4]| {
        let mut found = names.into_iter().filter(|name| folder.join(name).exists());
        let first = folder.join(found.next()?);
        for other in found {
            reader.warn(format!("{other} is ignored, because there is {}", show(&first)));
        }
        Some(first)
    };
    for folder in start.ancestors() {
        if let Some(first) = preferred(folder, DEFAULT_FILES) {
            return Ok([first].into_iter().chain(preferred(folder, OVERRIDE_FILES)).collect());
        }
    }
    Err(NoFile.into())
}

/// The project's name and its former name.
pub fn names(
    options: &Options,
    files: &[File],
    folder: &Path,
    variables: &Variables,
    reader: &Reader<'_>,
) -> Result<(String, String)> {
    let flag = options.project_name.as_ref().filter(|it| !it.is_empty());
    let explicit = flag.or(variables.get("COMPOSE_PROJECT_NAME").filter(|it| !it.is_empty()));
    let documents = files.iter().flat_map(|file| &file.documents);
    let in_file = documents.filter_map(|it| it.value["name"].as_str()).rfind(|it| !it.is_empty());
    let written = match (flag, in_file) {
        (Some(flag), _) => flag.clone(),
        (None, Some(name)) => interpolate::text(name, &[variables], reader).context("name")?,
        (None, None) => folder.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    };
    let name = normalize(explicit.unwrap_or(&written));
    if let Some(explicit) = explicit.filter(|it| **it != name) {
        bail!(
            "invalid project name {explicit:?}: use lowercase letters, digits, - and _, and start \
             with a letter or digit"
        );
    }
    ensure!(!name.is_empty(), "the project has no name. Specify one with --project-name.");
    Ok((name, written))
}

fn normalize(name: &str) -> String {
    let mut name = name.to_lowercase();
    name.retain(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
    name.trim_start_matches(['_', '-']).to_owned()
}
