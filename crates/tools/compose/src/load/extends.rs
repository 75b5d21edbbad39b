//! Resolves `extends`: a service is merged over another one, of the same file or of a different
//! one.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value, json};

use super::model::{self, File, Scope};
use super::reader::show;
use super::yaml::{Document, Resets};
use super::{interpolate, merge, paths, schema, tree};

/// Maximum length of a chain of services that extend each other.
const MAX_CHAIN: usize = 128;

/// The file that a service is in; `None` for the document that is being resolved.
type Origin = Option<PathBuf>;

/// Replaces each service of a document that has `extends` with the merged one.
pub fn resolve(document: &mut Value, resets: &Resets, scope: Scope<'_>) -> Result<()> {
    let Some(Value::Object(services)) = document.get_mut("services") else {
        return Ok(());
    };
    let extending: Vec<String> = services
        .iter()
        .filter(|(_, service)| service.get("extends").is_some())
        .map(|(name, _)| name.clone())
        .collect();
    let own = Source { services: std::mem::take(services), resets: resets.clone() };
    let mut resolver = Resolver { scope, sources: HashMap::from([(None, own)]), chain: Vec::new() };
    for name in extending {
        resolver.service(&None, &name)?;
    }
    *services = std::mem::take(&mut resolver.source(&None)?.services);
    Ok(())
}

/// The services of a file.
struct Source {
    services: Map<String, Value>,
    resets: Resets,
}

struct Resolver<'a> {
    scope: Scope<'a>,
    sources: HashMap<Origin, Source>,
    /// The services that are waiting for their base.
    chain: Vec<(Origin, String)>,
}

impl Resolver<'_> {
    /// Resolves a service in its source, and returns it.
    fn service(&mut self, origin: &Origin, name: &str) -> Result<&Value> {
        let link = (origin.clone(), name.to_owned());
        if self.chain.contains(&link) {
            bail!("the service {name:?} extends itself");
        }
        if self.chain.len() > MAX_CHAIN {
            bail!("more than {MAX_CHAIN} services extend each other in a row");
        }
        let Some(service) = self.source(origin)?.services.get_mut(name) else {
            let place = origin.as_deref().map_or("this file".to_owned(), show);
            bail!("there is no service {name:?} in {place}");
        };
        if let Some(extends) = tree::take(service, "extends") {
            let service = service.take();
            self.chain.push(link);
            let mut base = self
                .base(origin, extends)
                .with_context(|| format!("{}.extends", tree::join("services", name)))?;
            self.chain.pop();
            let source = self.source(origin)?;
            source.resets.apply(&["services", name], &mut base);
            merge::merge(&mut base, service, &["services", name])?;
            source.services.insert(name.to_owned(), base);
        }
        Ok(&self.source(origin)?.services[name])
    }

    /// A copy of the service that `extends` names.
    fn base(&mut self, origin: &Origin, extends: Value) -> Result<Value> {
        let extends = if extends.is_string() { json!({"service": extends}) } else { extends };
        schema::EXTENDS.check(&extends, "")?;
        let origin = match extends["file"].as_str() {
            Some(file) => Some(paths::local_file(self.scope.folder, Path::new(file))?),
            None => origin.clone(),
        };
        let reader = self.scope.reader;
        let base = self.service(&origin, tree::text(&extends["service"]))?;
        reader.spend_on(base)?;
        Ok(base.clone())
    }

    fn source(&mut self, origin: &Origin) -> Result<&mut Source> {
        if !self.sources.contains_key(origin)
            && let Some(path) = origin
        {
            self.sources.insert(origin.clone(), read(path, self.scope)?);
        }
        self.sources.get_mut(origin).context("the file is not loaded")
    }
}

/// Reads a file of base services. It need not be a valid project, since only the merged services
/// are checked.
fn read(path: &Path, scope: Scope<'_>) -> Result<Source> {
    let mut model = json!({});
    let mut last_resets = Resets::default();
    for Document { mut value, resets } in File::read(path, scope.reader)?.documents {
        resets.apply(&[], &mut model);
        interpolate::document(&mut value, "", scope.variables, scope.reader)
            .and_then(|()| model::overlay(&mut model, value, scope.reader))
            .with_context(|| show(path))?;
        last_resets = resets;
    }
    paths::resolve(&mut model, path.parent().unwrap_or(path), scope.reader);
    Ok(Source { services: tree::into_fields(model["services"].take()), resets: last_resets })
}
