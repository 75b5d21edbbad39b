//! Refuses cycles among the top-level modules of a crate.
//!
//! A top-level module includes its submodules. It depends on another top-level module if its code
//! names an item of that module, directly or through a re-export in `lib.rs`. The items that
//! `lib.rs` defines count as one more module. Test code and comments are ignored.

mod graph;
mod tokens;

use std::collections::BTreeSet;
use std::fs;

use self::graph::Graph;
use crate::root;

/// The crates to check, as directories below `crates/`.
const ACYCLIC_CRATES: &[&str] = &["node/agent", "control-plane/backups", "bin/server", "bin/node"];

/// Describes one cycle of the graph, with a line for each dependency in the cycle.
fn find_cycle(graph: &Graph) -> Option<String> {
    let mut visited = BTreeSet::new();
    let cycle = graph.keys().find_map(|start| search(graph, vec![start], &mut visited))?;
    let lines = cycle.windows(2).map(|pair| {
        let file = &graph[pair[0]][pair[1]];
        format!("{} uses {} in {file}", pair[0], pair[1])
    });
    Some(lines.collect::<Vec<_>>().join("\n"))
}

/// Continues a depth-first search at the end of `path`. The returned cycle begins and ends with the
/// same module.
fn search<'a>(
    graph: &'a Graph,
    path: Vec<&'a str>,
    visited: &mut BTreeSet<&'a str>,
) -> Option<Vec<&'a str>> {
    let (&module, earlier) = path.split_last()?;
    if let Some(start) = earlier.iter().position(|other| *other == module) {
        return Some(path[start..].to_vec());
    }
    if !visited.insert(module) {
        return None;
    }
    let mut used = graph.get(module)?.keys();
    used.find_map(|next| search(graph, [&path[..], &[next.as_str()]].concat(), visited))
}

#[test]
fn modules_have_no_cycles() {
    for directory in ACYCLIC_CRATES {
        let src = root().join("crates").join(directory).join("src");
        let graph = graph::build(&|file| fs::read_to_string(src.join(file)).unwrap());
        assert!(!graph.is_empty(), "found no dependencies among the modules of {directory}");
        if let Some(cycle) = find_cycle(&graph) {
            panic!(
                "the modules of {directory} form a cycle:\n{cycle}\n\
                 Move the shared item to the lower module, or pass it in as an argument."
            );
        }
    }
}

/// Looks for a cycle in an example crate in which `a` uses `b`. The arguments are additional code
/// for `lib.rs`, the code of `b.rs`, and the code of `b/inner.rs`.
fn cycle_in_example(lib: &str, b: &str, inner: &str) -> Option<String> {
    find_cycle(&graph::build(&|file| match file {
        "lib.rs" => format!("mod a; pub mod b; mod c; {lib}"),
        "a.rs" => "use crate::b::B;".to_owned(),
        "b.rs" => format!("mod inner; {b}"),
        "b/inner.rs" => inner.to_owned(),
        "c.rs" => String::new(),
        _ => panic!("{file} is not part of the example"),
    }))
}

#[test]
fn cycle_is_found_through_each_form_of_path() {
    for (lib, b) in [
        ("", "use crate::a;"),
        ("", "use crate::{c::{C, D}, a::A};"),
        ("", "use {std::fs, super::a::*};"),
        ("", "fn f<'x>(x: &'x str) { g('\"', crate::a::f::<u8>(), '\"') }"),
        ("", "mod inline { use super::super::a::A; }"),
        ("", "#[cfg(test)] use std::{fs, io}; use crate::a;"),
        ("", "struct B { #[cfg(test)] x: u8, a: crate::a::A }"),
        ("pub use a::A;", "use crate::A;"),
        ("pub use self::a::{A as Renamed, Other};", "use super::Renamed;"),
    ] {
        let cycle = cycle_in_example(lib, b, "");
        assert_eq!(cycle.as_deref(), Some("a uses b in a.rs\nb uses a in b.rs"), "{b}");
    }
    let cycle = cycle_in_example("", "", "use super::super::a::A;");
    assert_eq!(cycle.unwrap(), "a uses b in a.rs\nb uses a in b/inner.rs");
}

#[test]
fn cycle_is_found_through_an_item_of_the_crate_root() {
    for lib in ["struct Shared(a::A);", "use crate::a::A; struct Shared(A);"] {
        let cycle = cycle_in_example(lib, "use crate::Shared;", "");
        assert_eq!(
            cycle.unwrap(),
            "a uses b in a.rs\nb uses lib.rs in b.rs\nlib.rs uses a in lib.rs"
        );
    }
}

#[test]
fn tests_comments_and_unrelated_paths_form_no_cycle() {
    for (lib, b, inner) in [
        ("", "// crate::a\n/* /* */ crate::a */", "/// [`crate::a`]"),
        ("", r#"const X: &str = "\" crate::a";"#, r##"const X: &str = r#"" crate::a"#;"##),
        ("", "#[cfg(test)] mod tests { use crate::a; }", "#[cfg(test)] mod tests;"),
        ("", "#[cfg(test)] #[inline] pub fn f<X, Y>() { crate::a::f() }", ""),
        ("", "use crate::c::a; use other::a::A;", "use super::a; use crate::b::B;"),
        ("pub use a::A; struct Shared;", "use crate::Shared;", ""),
        ("pub use other::Thing; fn run() { a::run() }", "use crate::Thing;", ""),
    ] {
        assert_eq!(cycle_in_example(lib, b, inner), None, "{lib} {b} {inner}");
    }
}
