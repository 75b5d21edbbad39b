//! Finds out from a crate's source which of its top-level modules use which.

use std::collections::{BTreeMap, BTreeSet};

use super::tokens::{is_word, item_len, product_code};

/// The file of the crate root. In the graph, this name stands for the items that the file defines.
const ROOT: &str = "lib.rs";

/// Maps each module to the modules that it uses, and each of those to a file with such a use.
pub type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// Returns the text of a file, given its path below `src/`.
type ReadFile<'a> = &'a dyn Fn(&str) -> String;

/// Reads `lib.rs` and all modules that it declares, directly or indirectly.
pub fn build(read: ReadFile) -> Graph {
    let source = read(ROOT);
    let tokens = product_code(&source);
    let mut builder = Builder { read, names: root_names(&tokens), graph: Graph::new() };
    builder.visit(&tokens, &[], ROOT);
    builder.graph
}

struct Builder<'a> {
    read: ReadFile<'a>,
    names: RootNames,
    graph: Graph,
}

/// The names that `lib.rs` declares as modules or imports.
#[derive(Default)]
struct RootNames {
    modules: BTreeSet<String>,
    /// Maps each imported name to the module or the other crate that it comes from.
    imports: BTreeMap<String, String>,
}

impl RootNames {
    /// The module that defines `crate::NAME`. Returns `None` for an item of another crate.
    fn owner<'a>(&'a self, name: &str) -> Option<&'a str> {
        let module = self.modules.get(name);
        match (module, self.imports.get(name)) {
            (Some(module), _) => Some(module),
            (None, Some(origin)) => self.modules.get(origin).map(String::as_str),
            (None, None) => Some(ROOT),
        }
    }
}

impl Builder<'_> {
    /// Records the dependencies in `tokens`, which are the code of the module at the path `module`.
    fn visit(&mut self, mut tokens: &[&str], module: &[&str], file: &str) {
        while !tokens.is_empty() {
            match tokens {
                ["mod", name, ";", rest @ ..] => {
                    let child = [module, &[*name]].concat();
                    let file = format!("{}.rs", child.join("/"));
                    let source = (self.read)(&file);
                    self.visit(&product_code(&source), &child, &file);
                    tokens = rest;
                }
                ["mod", name, "{", ..] => {
                    let (item, rest) = tokens.split_at(item_len(tokens));
                    self.visit(&item[3..], &[module, &[*name]].concat(), file);
                    tokens = rest;
                }
                // An import in `lib.rs` may be a mere re-export. It counts once code uses the name.
                ["use", ..] if module.is_empty() && tokens.get(1) != Some(&"<") => {
                    tokens = &tokens[item_len(tokens)..];
                }
                [word, ..] if is_word(word) => {
                    for path in take_paths(&mut tokens) {
                        self.record(&path.segments, module, file);
                    }
                }
                _ => tokens = &tokens[1..],
            }
        }
    }

    /// Records the dependency that `path` creates in the code of `module`, if there is one.
    fn record(&mut self, path: &[&str], module: &[&str], file: &str) {
        let n_supers = path.iter().take_while(|segment| **segment == "super").count();
        let name = match path {
            ["crate", name, ..] => *name,
            ["self", name, ..] if module.is_empty() => *name,
            // A single word in `lib.rs` may be a variable that is named like a module.
            [name] if module.is_empty() && !self.names.imports.contains_key(*name) => return,
            _ if n_supers == module.len() && n_supers < path.len() => path[n_supers],
            _ => return,
        };
        assert_ne!(name, "*", "{file} imports all of the crate root, which hides what it uses");
        let user = module.first().unwrap_or(&ROOT);
        if let Some(used) = self.names.owner(name).filter(|used| used != user) {
            let uses = self.graph.entry((*user).to_owned()).or_default();
            uses.entry(used.to_owned()).or_insert_with(|| file.to_owned());
        }
    }
}

/// Collects the modules and the imports at the top level of `lib.rs`.
fn root_names(mut tokens: &[&str]) -> RootNames {
    let mut names = RootNames::default();
    while let Some((_, rest)) = tokens.split_first() {
        if let ["mod", name, ..] = tokens {
            names.modules.insert((*name).to_owned());
            tokens = &tokens[item_len(tokens)..];
        } else if tokens[0] == "use" {
            tokens = rest;
            for path in take_paths(&mut tokens) {
                let mut segments =
                    path.segments.iter().filter(|it| !["crate", "self"].contains(it));
                let Some(origin) = segments.next() else { continue };
                let name = path.alias.unwrap_or(segments.next_back().unwrap_or(origin));
                assert_ne!(name, "*", "{ROOT} imports all of {origin}, which hides what it uses");
                names.imports.insert(name.to_owned(), (*origin).to_owned());
            }
        } else {
            tokens = rest;
        }
    }
    names
}

struct Path<'a> {
    segments: Vec<&'a str>,
    /// The name after `as`.
    alias: Option<&'a str>,
}

/// Removes a path from the start of `tokens`. Expands groups, so that `a::{b, c::d}` returns `a::b`
/// and `a::c::d`.
fn take_paths<'a>(tokens: &mut &[&'a str]) -> Vec<Path<'a>> {
    match **tokens {
        ["{", ..] => {
            let mut paths = Vec::new();
            while let ["{" | ",", rest @ ..] = *tokens {
                *tokens = rest;
                paths.extend(take_paths(tokens));
            }
            *tokens = tokens.strip_prefix(&["}"]).unwrap_or(tokens);
            paths
        }
        [first, "::", next, ..] if is_word(next) || ["{", "*"].contains(&next) => {
            *tokens = &tokens[2..];
            let mut paths = take_paths(tokens);
            for path in &mut paths {
                path.segments.insert(0, first);
            }
            paths
        }
        [last, "as", alias, "," | ";" | "}", ..] => {
            *tokens = &tokens[3..];
            vec![Path { segments: vec![last], alias: Some(alias) }]
        }
        [last, ..] if is_word(last) || last == "*" => {
            *tokens = &tokens[1..];
            vec![Path { segments: vec![last], alias: None }]
        }
        _ => Vec::new(),
    }
}
