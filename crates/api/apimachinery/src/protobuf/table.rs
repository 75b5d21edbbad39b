//! The table of messages: the numbers and types of their fields by JSON name.
//!
//! The table is a text in the binary. It is indexed at its first use, and each message is parsed
//! when it is first needed, so that a replica only keeps those that its clients use in memory. A
//! line is a message, a word is a field:
//!
//! ```text
//! package apps/v1 io.k8s.api.apps.v1               apiVersion of the kinds, prefix of the definitions
//! ScaleSpec replicas=1:int32? selector=2.1:{}string
//! ```
//!
//! `2.1` is field 1 of the message in field 2, which Go inlines in JSON. A missing type means
//! string, `[]` a list, and `{}` a map with string keys. `?` marks a field that Go's JSON includes
//! even if it is zero (a pointer, or no `omitempty`).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::field_index::FieldIndex;

const TABLE: &str = include_str!("messages.txt");

/// The apiVersion of the meta types.
const META: &str = "meta.k8s.io/v1";

/// Meta types that upstream registers with every version.
const IN_EVERY_VERSION: &[&str] = &[
    "CreateOptions",
    "DeleteOptions",
    "GetOptions",
    "ListOptions",
    "PatchOptions",
    "Status",
    "UpdateOptions",
];

/// A message, whose fields are parsed at first use.
#[derive(Debug)]
pub(super) struct Message {
    /// apiVersion of its package.
    pub package: &'static str,
    /// The name of the Go type.
    pub name: &'static str,
    text: &'static str,
    fields: OnceLock<Box<[Field]>>,
    index: OnceLock<Box<FieldIndex>>,
}

#[derive(Debug)]
pub(super) struct Field {
    /// A small number that no other field has in this process.
    pub id: usize,
    pub number: u32,
    /// The JSON name; empty for a message that JSON inlines.
    pub name: &'static str,
    pub label: Label,
    /// Whether JSON includes the field if it is zero.
    pub keeps_zero: bool,
    pub content: Content,
}

/// The cardinality of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Label {
    One,
    List,
    Map,
}

#[derive(Debug)]
pub(super) enum Content {
    String,
    Bool,
    Int32,
    Int64,
    Double,
    Bytes,
    Message(&'static Message),
    /// Fields of an embedded message, which belong to the outer object in JSON.
    Inline(Box<[Field]>),
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    Duration,
    /// Bytes that are JSON.
    Json,
    /// A list of strings that protobuf wraps in a message.
    Items,
    SchemaOrBool,
    SchemaOrArray,
    SchemaOrStrings,
}

impl Message {
    /// The fields, sorted by number.
    pub fn fields(&'static self) -> &'static [Field] {
        self.fields.get_or_init(|| {
            let specs: Vec<FieldSpec> =
                self.text.split(' ').skip(1).map(FieldSpec::parse).collect();
            parse_fields(self.package, &specs, 0)
        })
    }

    /// The fields by their JSON names.
    pub fn index(&'static self) -> &'static FieldIndex {
        self.index.get_or_init(|| Box::new(FieldIndex::new(self.fields())))
    }
}

/// The message of an object's type.
pub(super) fn root(api_version: &str, kind: &str) -> Option<&'static Message> {
    let everywhere = || IN_EVERY_VERSION.contains(&kind).then(|| meta(kind));
    find(api_version, kind).or_else(everywhere)
}

/// A message of the meta package.
pub(super) fn meta(name: &str) -> &'static Message {
    find(META, name).expect("messages.txt contains this meta type")
}

/// The message that describes a schema of a custom resource.
pub(super) fn json_schema_props() -> &'static Message {
    find("apiextensions.k8s.io/v1", "JSONSchemaProps")
        .expect("messages.txt contains JSONSchemaProps")
}

fn find(package: &str, name: &str) -> Option<&'static Message> {
    let all = all();
    let index =
        all.binary_search_by(|message| (message.package, message.name).cmp(&(package, name)));
    index.ok().map(|index| &all[index])
}

/// The fields of a definition, such as `io.k8s.api.core.v1.PodSpec`, that Go's JSON omits if they
/// are zero. This includes all lists and maps, because Go writes an empty one either as null or not
/// at all.
pub fn omitted_when_zero(definition: &str) -> Vec<&'static str> {
    let Some((prefix, name)) = definition.rsplit_once('.') else {
        return Vec::new();
    };
    packages()
        .find(|(_, candidate)| *candidate == prefix)
        .and_then(|(package, _)| find(package, name))
        .into_iter()
        .flat_map(|message| message.text.split(' ').skip(1))
        .map(FieldSpec::parse)
        .filter(|spec| !spec.keeps_zero)
        .map(|spec| spec.name)
        .collect()
}

/// All messages, by package and name.
pub(super) fn all() -> &'static [Message] {
    static ALL: OnceLock<Vec<Message>> = OnceLock::new();
    ALL.get_or_init(|| {
        let mut package = "";
        let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
        let messages = lines.filter_map(|text| {
            let mut specs = text.split(' ');
            let name = specs.next().unwrap_or_default();
            if name == "package" {
                package = specs.next().unwrap_or_default();
                return None;
            }
            Some(Message { package, name, text, fields: OnceLock::new(), index: OnceLock::new() })
        });
        let mut messages: Vec<Message> = messages.collect();
        messages.sort_by_key(|message| (message.package, message.name));
        messages
    })
}

/// A field as `messages.txt` specifies it: `name=path:type?`.
#[derive(Debug, Clone)]
struct FieldSpec {
    name: &'static str,
    path: Vec<u32>,
    label: Label,
    keeps_zero: bool,
    kind: &'static str,
}

impl FieldSpec {
    fn parse(text: &'static str) -> Self {
        let (name, rest) = text.rsplit_once('=').expect("every field has a number");
        let (rest, keeps_zero) = match rest.strip_suffix('?') {
            Some(rest) => (rest, true),
            None => (rest, false),
        };
        let (path, kind) = rest.split_once(':').unwrap_or((rest, "string"));
        let (label, kind) = match (kind.strip_prefix("[]"), kind.strip_prefix("{}")) {
            (Some(kind), _) => (Label::List, kind),
            (_, Some(kind)) => (Label::Map, kind),
            _ => (Label::One, kind),
        };
        let numbers: Result<_, _> = path.split('.').map(str::parse).collect();
        Self {
            name,
            path: numbers.expect("field numbers in messages.txt are integers"),
            label,
            keeps_zero,
            kind,
        }
    }
}

/// Parses fields whose paths agree up to `depth`. Those that also agree in the next element form an
/// embedded message.
fn parse_fields(package: &'static str, specs: &[FieldSpec], depth: usize) -> Box<[Field]> {
    static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
    let groups = specs.chunk_by(|a, b| a.path[depth] == b.path[depth]);
    let fields = groups.map(|group| {
        let spec = &group[0];
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let number = spec.path[depth];
        if spec.path.len() > depth + 1 {
            return Field {
                id,
                number,
                name: "",
                label: Label::One,
                keeps_zero: false,
                content: Content::Inline(parse_fields(package, group, depth + 1)),
            };
        }
        Field {
            id,
            number,
            name: spec.name,
            label: spec.label,
            keeps_zero: spec.keeps_zero,
            content: content(package, spec.kind),
        }
    });
    fields.collect()
}

fn content(package: &'static str, kind: &'static str) -> Content {
    match kind {
        "string" => Content::String,
        "bool" => Content::Bool,
        "int32" => Content::Int32,
        "int64" => Content::Int64,
        "double" => Content::Double,
        "bytes" => Content::Bytes,
        "quantity" => Content::Quantity,
        "intOrString" => Content::IntOrString,
        "time" => Content::Time,
        "microTime" => Content::MicroTime,
        "duration" => Content::Duration,
        "json" => Content::Json,
        "items" => Content::Items,
        "schemaOrBool" => Content::SchemaOrBool,
        "schemaOrArray" => Content::SchemaOrArray,
        "schemaOrStrings" => Content::SchemaOrStrings,
        name => {
            let (package, name) = name.rsplit_once('.').unwrap_or((package, name));
            Content::Message(
                find(package, name).expect("messages.txt contains every referenced message"),
            )
        }
    }
}

/// The apiVersion of each package, and the prefix of its definitions.
pub(super) fn packages() -> impl Iterator<Item = (&'static str, &'static str)> {
    TABLE.lines().filter_map(|line| line.strip_prefix("package ")?.split_once(' '))
}
