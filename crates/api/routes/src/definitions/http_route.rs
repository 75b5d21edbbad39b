//! The schema of HTTPRoute.

use serde_json::{Value, json};

use super::schema::{
    atomic, bounded_string, conditions, controller, enum_string, group, hostname, int32, keyed,
    kind, list_of, name, namespace, object, parent_ref, port, reference, rules, section, string,
    with,
};

const HEADER: &str = "^[A-Za-z0-9!#$%&'*+\\-.^_\\x60|~]+$";
const METHODS: [&str; 9] =
    ["GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH"];

/// The top-level fields of HTTPRoute.
pub fn fields() -> Vec<(&'static str, Value)> {
    let match_all = json!([{"path": {"type": "PathPrefix", "value": "/"}}]);
    let rules_list = with(
        atomic(list_of("The routing rules.", 16, rule(&match_all))),
        json!({"minItems": 1, "default": [{"matches": match_all}]}),
    );
    let parents = atomic(list_of("The Gateways that the route attaches to.", 32, parent_ref()));
    let same = "a.group == b.group && a.kind == b.kind && a.name == b.name && \
        (has(a.__namespace__) ? a.__namespace__ : '') == (has(b.__namespace__) ? b.__namespace__ : '')";
    let section_of = |it: &str| format!("(has({it}.sectionName) ? {it}.sectionName : '')");
    let (one, two) = (section_of("a"), section_of("b"));
    let all_or_none =
        format!("self.all(a, self.all(b, !({same}) || ({one} == '') == ({two} == '')))");
    let unique = format!("self.all(a, self.exists_one(b, {same} && {one} == {two}))");
    let parents = rules(
        parents,
        &[
            (all_or_none.as_str(), "sectionName must be set in all references to the same parent"),
            (unique.as_str(), "sectionName must be unique among references to the same parent"),
        ],
    );
    let hosts = list_of(
        "The hostnames to match. If empty, all hostnames of the listener.",
        16,
        hostname("A hostname, optionally with the wildcard prefix *."),
    );
    let spec = object! {
        "The desired state of the route.";
        "parentRefs": parents,
        "hostnames": atomic(hosts),
        "rules": rules_list,
    };
    let conditions = with(conditions("Accepted, ResolvedRefs."), json!({"minItems": 1}));
    let parent = object! {
        "The route's status for one parent.", required = ["parentRef", "controllerName", "conditions"];
        "parentRef": parent_ref(),
        "controllerName": controller("The controller that wrote this status."),
        "conditions": conditions,
    };
    let status = object! {
        "The observed state of the route.", required = ["parents"];
        "parents": atomic(list_of("The status for each parent.", 32, parent)),
    };
    vec![("spec", spec), ("status", status)]
}

fn rule(match_all: &Value) -> Value {
    let matches = atomic(list_of(
        "The rule applies if any of these matches. If empty, it always applies.",
        64,
        request_match(),
    ));
    let duration = |description| {
        with(string(description), json!({"pattern": "^([0-9]{1,5}(h|m|s|ms)){1,4}$"}))
    };
    let timeouts = object! {
        "Timeouts, such as 10s.";
        "request": duration("The timeout of the whole request."),
        "backendRequest": duration("The timeout of one attempt to reach a backend."),
    };
    let timeouts = rules(
        timeouts,
        &[(
            "!has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s') \
             || duration(self.backendRequest) <= duration(self.request)",
            "backendRequest must not be longer than request",
        )],
    );
    let rule = object! {
        "Matches requests, and filters and forwards them.";
        "name": section("A name that is unique within the route."),
        "matches": with(matches, json!({"default": match_all})),
        "filters": filters(),
        "backendRefs": atomic(list_of("The backends, which share requests by weight.", 16, backend())),
        "timeouts": timeouts,
    };
    let one_prefix = "size(self.matches) == 1 && has(self.matches[0].path) && self.matches[0].path.type == 'PathPrefix'";
    let prefix = format!(
        "!has(self.filters) || !self.filters.exists(f, \
         (has(f.requestRedirect) && has(f.requestRedirect.path) && f.requestRedirect.path.type == 'ReplacePrefixMatch') || \
         (has(f.urlRewrite) && has(f.urlRewrite.path) && f.urlRewrite.path.type == 'ReplacePrefixMatch')) || ({one_prefix})"
    );
    rules(
        rule,
        &[
            (
                "!has(self.backendRefs) || size(self.backendRefs) == 0 || !has(self.filters) || \
                 !self.filters.exists(f, has(f.requestRedirect))",
                "a rule with a RequestRedirect filter must not have backendRefs",
            ),
            (prefix.as_str(), "ReplacePrefixMatch requires exactly one match, of type PathPrefix"),
        ],
    )
}

fn request_match() -> Value {
    let path = object! {
        "A condition on the path.";
        "type": enum_string("How the path is compared.", &["Exact", "PathPrefix", "RegularExpression"], Some("PathPrefix")),
        "value": with(bounded_string("The path, prefix or expression.", 0, 1024), json!({"default": "/"})),
    };
    let is_path = |condition: &str| format!("self.type == 'RegularExpression' || {condition}");
    let absolute = is_path("self.value.startsWith('/')");
    let plain = is_path("!self.value.matches('//|/[.]{1,2}(/|$)|%2[fF]|#')");
    let valid =
        is_path("self.value.matches('^([-A-Za-z0-9/._~!$&\\'()*+,;=:@]|%[0-9a-fA-F]{2})+$')");
    let path = rules(
        path,
        &[
            (absolute.as_str(), "the path must begin with /"),
            (plain.as_str(), "the path must not contain //, /./, /../, %2f or #"),
            (
                valid.as_str(),
                "the path must contain only valid URL characters; percent-encode any others",
            ),
        ],
    );
    let condition = |description: &str, max: usize| {
        let fields = fields! {
            "type": enum_string("How the value is compared.", &["Exact", "RegularExpression"], Some("Exact")),
            "name": with(bounded_string("The name.", 1, 256), json!({"pattern": HEADER})),
            "value": bounded_string("The value.", 1, max),
        };
        object(description, &["name", "value"], fields)
    };
    let headers = list_of("Headers that must have these values.", 16, condition("A header.", 4096));
    let query = list_of(
        "Query parameters that must have these values.",
        16,
        condition("A query parameter.", 1024),
    );
    object! {
        "Conditions that must all hold.";
        "path": with(path, json!({"default": {"type": "PathPrefix", "value": "/"}})),
        "headers": keyed(headers, "name"),
        "queryParams": keyed(query, "name"),
        "method": enum_string("The method.", &METHODS, None),
    }
}

fn backend_fields() -> Vec<(&'static str, Value)> {
    fields! {
        "group": group("API group; empty for a Service.", Some("")),
        "kind": kind("Kind of the backend.", Some("Service")),
        "name": name("Name of the backend."),
        "namespace": namespace("Defaults to the route's namespace. Any other namespace needs a ReferenceGrant."),
        "port": port("The Service's port."),
    }
}

const HAS_PORT: (&str, &str) = (
    "self.group != '' || self.kind != 'Service' || has(self.port)",
    "port is required for a Service",
);

fn backend() -> Value {
    let mut fields = backend_fields();
    let weight = with(
        int32("The backend's relative share of requests.", 0),
        json!({"default": 1, "maximum": 1_000_000}),
    );
    fields.extend([("weight", weight), ("filters", filters())]);
    rules(object("A backend that receives requests.", &["name"], fields), &[HAS_PORT])
}

fn filters() -> Value {
    let union = [
        ("RequestHeaderModifier", "requestHeaderModifier", headers()),
        ("ResponseHeaderModifier", "responseHeaderModifier", headers()),
        ("RequestMirror", "requestMirror", mirror()),
        ("RequestRedirect", "requestRedirect", redirect()),
        ("URLRewrite", "urlRewrite", rewrite()),
        ("ExtensionRef", "extensionRef", reference("A controller-specific filter.", false)),
        ("CORS", "cors", cors()),
    ];
    let names: Vec<&str> = union.iter().map(|(name, ..)| *name).collect();
    let type_rules = union.iter().map(|(name, field, _)| {
        let rule = format!("(self.type == '{name}') == has(self.{field})");
        (rule, format!("{field} must be set if and only if type is {name}"))
    });
    let type_rules: Vec<(String, String)> = type_rules.collect();
    let type_rules: Vec<(&str, &str)> =
        type_rules.iter().map(|(rule, message)| (&**rule, &**message)).collect();
    let mut fields = vec![("type", enum_string("The type of the filter.", &names, None))];
    fields.extend(union.into_iter().map(|(_, field, schema)| (field, schema)));
    let filter = object("A filter for requests or responses.", &["type"], fields);
    let list =
        list_of("Filters that process requests and responses.", 16, rules(filter, &type_rules));
    rules(
        atomic(list),
        &[
            (
                "!(self.exists(f, f.type == 'RequestRedirect') && self.exists(f, f.type == 'URLRewrite'))",
                "RequestRedirect and URLRewrite are mutually exclusive",
            ),
            (
                "self.all(f, f.type in ['RequestMirror', 'ExtensionRef'] || self.exists_one(g, g.type == f.type))",
                "filter types other than RequestMirror and ExtensionRef must not be repeated",
            ),
        ],
    )
}

fn headers() -> Value {
    let header = || {
        let fields = fields! {
            "name": with(bounded_string("The name.", 1, 256), json!({"pattern": HEADER})),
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
        "port": port("Defaults to the well-known port if scheme is set, else to the request's port."),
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
    let backend = object("The backend that receives the copies.", &["name"], backend_fields());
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
        "backendRef": rules(backend, &[HAS_PORT]),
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
    let header = || with(bounded_string("A header.", 1, 256), json!({"pattern": HEADER}));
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
