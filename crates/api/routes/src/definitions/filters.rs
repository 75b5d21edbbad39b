//! The schemas of the filters of HTTPRoutes and GRPCRoutes.

use serde_json::{Value, json};

use super::http_route::METHODS;
use super::route::backend_ref;
use super::schema::{
    atomic, bounded_string, enum_string, int32, keyed, list_of, object, port, reference, rules,
    section, token, with,
};

/// A type of filter, with the name and the schema of its field.
type FilterType = (&'static str, &'static str, Value);

const NOT_REPEATED: (&str, &str) = (
    "self.all(f, f.type in ['RequestMirror', 'ExtensionRef'] || self.exists_one(g, g.type == f.type))",
    "filter types other than RequestMirror and ExtensionRef must not be repeated",
);

/// The list of filters in an HTTPRoute.
pub fn http() -> Value {
    let mut types = common_types();
    types.extend([
        ("RequestRedirect", "requestRedirect", redirect()),
        ("URLRewrite", "urlRewrite", rewrite()),
        ("CORS", "cors", cors()),
    ]);
    let exclusive = (
        "!(self.exists(f, f.type == 'RequestRedirect') && self.exists(f, f.type == 'URLRewrite'))",
        "RequestRedirect and URLRewrite are mutually exclusive",
    );
    rules(filter_list(types), &[exclusive, NOT_REPEATED])
}

/// The list of filters in a GRPCRoute.
pub fn grpc() -> Value {
    rules(filter_list(common_types()), &[NOT_REPEATED])
}

fn common_types() -> Vec<FilterType> {
    vec![
        ("RequestHeaderModifier", "requestHeaderModifier", headers()),
        ("ResponseHeaderModifier", "responseHeaderModifier", headers()),
        ("RequestMirror", "requestMirror", mirror()),
        ("ExtensionRef", "extensionRef", reference("A controller-specific filter.", false)),
    ]
}

fn filter_list(types: Vec<FilterType>) -> Value {
    let names: Vec<&str> = types.iter().map(|(name, ..)| *name).collect();
    let type_rules = types.iter().map(|(name, field, _)| {
        let rule = format!("(self.type == '{name}') == has(self.{field})");
        (rule, format!("{field} must be set if and only if type is {name}"))
    });
    let type_rules: Vec<(String, String)> = type_rules.collect();
    let type_rules: Vec<(&str, &str)> =
        type_rules.iter().map(|(rule, message)| (&**rule, &**message)).collect();
    let mut fields = vec![("type", enum_string("The type of the filter.", &names, None))];
    fields.extend(types.into_iter().map(|(_, field, schema)| (field, schema)));
    let filter = object("A filter for requests or responses.", &["type"], fields);
    atomic(list_of("Filters that process requests and responses.", 16, rules(filter, &type_rules)))
}

fn headers() -> Value {
    let header = || {
        let fields = fields! {
            "name": token("The name."),
            "value": bounded_string("The value.", 1, 4096),
        };
        object("A header.", &["name", "value"], fields)
    };
    let remove = list_of("Headers to remove.", 16, json!({"type": "string"}));
    object! {
        "Header modifications.";
        "set": keyed(list_of("Headers that replace existing values.", 16, header()), "name"),
        "add": keyed(list_of("Headers that are added to existing values.", 16, header()), "name"),
        "remove": with(remove, json!({"x-kubernetes-list-type": "set"})),
    }
}

fn path_change() -> Value {
    let change = object! {
        "A modification of the path.", required = ["type"];
        "type": enum_string("The part of the path to replace.", &["ReplaceFullPath", "ReplacePrefixMatch"], None),
        "replaceFullPath": bounded_string("The replacement for the whole path.", 0, 1024),
        "replacePrefixMatch": bounded_string("The replacement for the matched prefix.", 0, 1024),
    };
    rules(
        change,
        &[
            (
                "(self.type == 'ReplaceFullPath') == has(self.replaceFullPath)",
                "replaceFullPath must be set if and only if type is ReplaceFullPath",
            ),
            (
                "(self.type == 'ReplacePrefixMatch') == has(self.replacePrefixMatch)",
                "replacePrefixMatch must be set if and only if type is ReplacePrefixMatch",
            ),
        ],
    )
}

fn redirect() -> Value {
    let code = json!({"type": "integer", "enum": [301, 302, 303, 307, 308], "default": 302,
        "description": "The HTTP status code."});
    object! {
        "Responds with a redirect.";
        "scheme": enum_string("Defaults to the request's scheme.", &["http", "https"], None),
        "hostname": section("Defaults to the request's hostname."),
        "path": path_change(),
        "port": port("Defaults to the well-known port if scheme is set, else to the listener's port."),
        "statusCode": code,
    }
}

fn rewrite() -> Value {
    let host = section("The host that the backend sees.");
    object(
        "Rewrites the URL before forwarding.",
        &[],
        vec![("hostname", host), ("path", path_change())],
    )
}

fn mirror() -> Value {
    let backend = backend_ref("The backend that receives the copies.", Vec::new());
    let denominator = with(int32("The fraction's denominator.", 1), json!({"default": 100}));
    let fraction = object! {
        "The fraction of requests to mirror.", required = ["numerator"];
        "numerator": int32("The fraction's numerator.", 0),
        "denominator": denominator,
    };
    let fraction = rules(
        fraction,
        &[("self.numerator <= self.denominator", "numerator must not exceed denominator")],
    );
    let mirror = object! {
        "Sends copies of requests to a backend, and ignores its responses.", required = ["backendRef"];
        "backendRef": backend,
        "percent": with(int32("The percentage of requests to mirror.", 0), json!({"maximum": 100})),
        "fraction": fraction,
    };
    rules(
        mirror,
        &[(
            "!(has(self.percent) && has(self.fraction))",
            "percent and fraction are mutually exclusive",
        )],
    )
}

fn cors() -> Value {
    let set = |description: &str, max: usize, items: Value| {
        with(list_of(description, max, items), json!({"x-kubernetes-list-type": "set"}))
    };
    let exclusive_wildcard = |list: Value| {
        rules(
            list,
            &[("!('*' in self) || size(self) == 1", "* cannot be combined with other values")],
        )
    };
    let header = || token("A header.");
    let origin = with(
        bounded_string("An origin, such as https://example.com.", 1, 253),
        json!({"pattern": "(^\\*$)|(^(http(s)?):\\/\\/(((\\*\\.)?([a-zA-Z0-9\\-]+\\.)*[a-zA-Z0-9-]+|\\*)(:([0-9]{1,5}))?)$)"}),
    );
    let methods: Vec<&str> = METHODS.into_iter().chain(["*"]).collect();
    let age = with(
        int32("Seconds for which browsers may cache a preflight response.", 1),
        json!({"default": 5}),
    );
    object! {
        "Cross-origin resource sharing (CORS).";
        "allowOrigins": exclusive_wildcard(set("The allowed origins.", 64, origin)),
        "allowMethods": exclusive_wildcard(set("Methods.", 9, enum_string("A method.", &methods, None))),
        "allowHeaders": exclusive_wildcard(set("The allowed request headers.", 64, header())),
        "exposeHeaders": set("The response headers that scripts may read.", 64, header()),
        "allowCredentials": json!({"type": "boolean", "description": "Whether requests may include credentials."}),
        "maxAge": age,
    }
}
