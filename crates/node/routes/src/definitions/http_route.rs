//! HTTPRoute.

use serde_json::{Value, json};

use super::schema::{
    atomic, conditions, controller, group, hostname, keyed, kind, list_of, name, namespace, number,
    object, parent_ref, port, reference, rules, section, sized, text, with, word,
};

const HEADER: &str = "^[A-Za-z0-9!#$%&'*+\\-.^_\\x60|~]+$";
const METHODS: [&str; 9] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH",
];

/// Below HTTPRoute.
pub fn fields() -> Vec<(&'static str, Value)> {
    let everything = json!([{"path": {"type": "PathPrefix", "value": "/"}}]);
    let rules_list = with(
        atomic(list_of(
            "Requests, and what becomes of them.",
            16,
            rule(&everything),
        )),
        json!({"minItems": 1, "default": [{"matches": everything}]}),
    );
    let parents = atomic(list_of("What the route attaches to.", 32, parent_ref()));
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
            (
                all_or_none.as_str(),
                "of several references to one parent each names a section",
            ),
            (unique.as_str(), "a section of a parent is named once"),
        ],
    );
    let hosts = list_of(
        "Hosts; all that the listener has when empty.",
        16,
        hostname("A host, or *. and a parent."),
    );
    let spec = object(
        "Which requests go where.",
        &[],
        vec![
            ("parentRefs", parents),
            ("hostnames", atomic(hosts)),
            ("rules", rules_list),
        ],
    );
    let conditions = with(
        conditions("Accepted, ResolvedRefs."),
        json!({"minItems": 1}),
    );
    let parent = object(
        "How the route stands with a parent.",
        &["parentRef", "controllerName", "conditions"],
        vec![
            ("parentRef", parent_ref()),
            ("controllerName", controller("Who says so.")),
            ("conditions", conditions),
        ],
    );
    let status = object(
        "How the route stands.",
        &["parents"],
        vec![("parents", atomic(list_of("With each parent.", 32, parent)))],
    );
    vec![("spec", spec), ("status", status)]
}

fn rule(everything: &Value) -> Value {
    let matches = atomic(list_of(
        "Any of these; all requests when empty.",
        64,
        request_match(),
    ));
    let duration = |about| {
        with(
            text(about),
            json!({"pattern": "^([0-9]{1,5}(h|m|s|ms)){1,4}$"}),
        )
    };
    let timeouts = object(
        "Limits, such as 10s.",
        &[],
        vec![
            ("request", duration("Of the whole request.")),
            ("backendRequest", duration("Of one attempt at a backend.")),
        ],
    );
    let timeouts = rules(
        timeouts,
        &[(
            "!has(self.request) || !has(self.backendRequest) || duration(self.request) == duration('0s') \
             || duration(self.backendRequest) <= duration(self.request)",
            "backendRequest is part of request and cannot be longer",
        )],
    );
    let rule = object(
        "Some requests, and what becomes of them.",
        &[],
        vec![
            ("name", section("Unique in the route.")),
            ("matches", with(matches, json!({"default": everything}))),
            ("filters", filters()),
            (
                "backendRefs",
                atomic(list_of("Who serves, by weight.", 16, backend())),
            ),
            ("timeouts", timeouts),
        ],
    );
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
                "a redirect answers by itself and has no backendRefs",
            ),
            (
                prefix.as_str(),
                "ReplacePrefixMatch takes exactly one match, of type PathPrefix",
            ),
        ],
    )
}

fn request_match() -> Value {
    let path = object(
        "A condition on the path.",
        &[],
        vec![
            (
                "type",
                word(
                    "How it is compared.",
                    &["Exact", "PathPrefix", "RegularExpression"],
                    Some("PathPrefix"),
                ),
            ),
            (
                "value",
                with(
                    sized("The path, or its beginning.", 0, 1024),
                    json!({"default": "/"}),
                ),
            ),
        ],
    );
    let is_path = |condition: &str| format!("self.type == 'RegularExpression' || {condition}");
    let absolute = is_path("self.value.startsWith('/')");
    let plain = is_path("!self.value.matches('//|/[.]{1,2}(/|$)|%2[fF]|#')");
    let valid =
        is_path("self.value.matches('^([-A-Za-z0-9/._~!$&\\'()*+,;=:@]|%[0-9a-fA-F]{2})+$')");
    let path = rules(
        path,
        &[
            (absolute.as_str(), "a path begins with /"),
            (plain.as_str(), "a path has no //, /./, /../, %2f or #"),
            (
                valid.as_str(),
                "a path has only characters that URLs have, others as % and two digits",
            ),
        ],
    );
    let condition = |about: &str, max: usize| {
        let fields = vec![
            (
                "type",
                word(
                    "How it is compared.",
                    &["Exact", "RegularExpression"],
                    Some("Exact"),
                ),
            ),
            (
                "name",
                with(sized("The name.", 1, 256), json!({"pattern": HEADER})),
            ),
            ("value", sized("The value.", 1, max)),
        ];
        object(about, &["name", "value"], fields)
    };
    let headers = list_of(
        "Headers with these values.",
        16,
        condition("A header.", 4096),
    );
    let query = list_of(
        "Parameters with these values.",
        16,
        condition("A parameter of the query.", 1024),
    );
    object(
        "Conditions that must all hold.",
        &[],
        vec![
            (
                "path",
                with(
                    path,
                    json!({"default": {"type": "PathPrefix", "value": "/"}}),
                ),
            ),
            ("headers", keyed(headers, "name")),
            ("queryParams", keyed(query, "name")),
            ("method", word("The method.", &METHODS, None)),
        ],
    )
}

fn backend_fields() -> Vec<(&'static str, Value)> {
    vec![
        (
            "group",
            group("Its group: the core one for Services.", Some("")),
        ),
        ("kind", kind("Its kind.", Some("Service"))),
        ("name", name("Its name.")),
        (
            "namespace",
            namespace(
                "Its namespace; the route's when absent. Another one takes a ReferenceGrant there.",
            ),
        ),
        ("port", port("The Service's port.")),
    ]
}

const HAS_PORT: (&str, &str) = (
    "self.group != '' || self.kind != 'Service' || has(self.port)",
    "a Service takes a port",
);

fn backend() -> Value {
    let mut fields = backend_fields();
    let weight = with(
        number("Its share of the requests.", 0),
        json!({"default": 1, "maximum": 1_000_000}),
    );
    fields.extend([("weight", weight), ("filters", filters())]);
    rules(object("Who serves.", &["name"], fields), &[HAS_PORT])
}

fn filters() -> Value {
    let union = [
        ("RequestHeaderModifier", "requestHeaderModifier", headers()),
        (
            "ResponseHeaderModifier",
            "responseHeaderModifier",
            headers(),
        ),
        ("RequestMirror", "requestMirror", mirror()),
        ("RequestRedirect", "requestRedirect", redirect()),
        ("URLRewrite", "urlRewrite", rewrite()),
        (
            "ExtensionRef",
            "extensionRef",
            reference("A filter that the controller knows.", false),
        ),
        ("CORS", "cors", cors()),
    ];
    let names: Vec<&str> = union.iter().map(|(name, ..)| *name).collect();
    let goes_with = union.iter().map(|(name, field, _)| {
        let rule = format!("(self.type == '{name}') == has(self.{field})");
        (
            rule,
            format!("{field} goes with type {name}, and only with it"),
        )
    });
    let goes_with: Vec<(String, String)> = goes_with.collect();
    let goes_with: Vec<(&str, &str)> = goes_with
        .iter()
        .map(|(rule, why)| (&**rule, &**why))
        .collect();
    let mut fields = vec![("type", word("What the filter does.", &names, None))];
    fields.extend(union.into_iter().map(|(_, field, schema)| (field, schema)));
    let filter = object("Something done to requests or answers.", &["type"], fields);
    let list = list_of(
        "What is done to requests and answers.",
        16,
        rules(filter, &goes_with),
    );
    rules(
        atomic(list),
        &[
            (
                "!(self.exists(f, f.type == 'RequestRedirect') && self.exists(f, f.type == 'URLRewrite'))",
                "RequestRedirect and URLRewrite exclude each other",
            ),
            (
                "self.all(f, f.type in ['RequestMirror', 'ExtensionRef'] || self.exists_one(g, g.type == f.type))",
                "each filter comes once, RequestMirror and ExtensionRef aside",
            ),
        ],
    )
}

fn headers() -> Value {
    let header = || {
        let fields = vec![
            (
                "name",
                with(sized("The name.", 1, 256), json!({"pattern": HEADER})),
            ),
            ("value", sized("The value.", 1, 4096)),
        ];
        object("A header.", &["name", "value"], fields)
    };
    let remove = list_of("Headers that go.", 16, json!({"type": "string"}));
    object(
        "Changes of headers.",
        &[],
        vec![
            (
                "set",
                keyed(
                    list_of("Headers that replace what is there.", 16, header()),
                    "name",
                ),
            ),
            (
                "add",
                keyed(
                    list_of("Headers beside what is there.", 16, header()),
                    "name",
                ),
            ),
            (
                "remove",
                with(remove, json!({"x-kubernetes-list-type": "set"})),
            ),
        ],
    )
}

fn path_change() -> Value {
    let change = object(
        "Another path.",
        &["type"],
        vec![
            (
                "type",
                word(
                    "What is replaced.",
                    &["ReplaceFullPath", "ReplacePrefixMatch"],
                    None,
                ),
            ),
            (
                "replaceFullPath",
                sized("Instead of the whole path.", 0, 1024),
            ),
            (
                "replacePrefixMatch",
                sized("Instead of the prefix that matched.", 0, 1024),
            ),
        ],
    );
    rules(
        change,
        &[
            (
                "(self.type == 'ReplaceFullPath') == has(self.replaceFullPath)",
                "replaceFullPath goes with type ReplaceFullPath, and only with it",
            ),
            (
                "(self.type == 'ReplacePrefixMatch') == has(self.replacePrefixMatch)",
                "replacePrefixMatch goes with type ReplacePrefixMatch, and only with it",
            ),
        ],
    )
}

fn redirect() -> Value {
    let code = json!({"type": "integer", "enum": [301, 302, 303, 307, 308], "default": 302,
        "description": "The status."});
    object(
        "An answer that names another place.",
        &[],
        vec![
            (
                "scheme",
                word(
                    "Its scheme; the request's when absent.",
                    &["http", "https"],
                    None,
                ),
            ),
            ("hostname", section("Its host; the request's when absent.")),
            ("path", path_change()),
            (
                "port",
                port("Its port; that of the scheme, or the request's, when absent."),
            ),
            ("statusCode", code),
        ],
    )
}

fn rewrite() -> Value {
    let host = section("The host that the backend sees.");
    object(
        "Another URL for the backend.",
        &[],
        vec![("hostname", host), ("path", path_change())],
    )
}

fn mirror() -> Value {
    let backend = object("Who gets the copies.", &["name"], backend_fields());
    let denominator = with(number("Of how many.", 1), json!({"default": 100}));
    let fraction = object(
        "A share.",
        &["numerator"],
        vec![
            ("numerator", number("How many.", 0)),
            ("denominator", denominator),
        ],
    );
    let fraction = rules(
        fraction,
        &[(
            "self.numerator <= self.denominator",
            "a share is at most the whole",
        )],
    );
    let mirror = object(
        "Copies of requests, whose answers are dropped.",
        &["backendRef"],
        vec![
            ("backendRef", rules(backend, &[HAS_PORT])),
            (
                "percent",
                with(
                    number("How many of a hundred requests.", 0),
                    json!({"maximum": 100}),
                ),
            ),
            ("fraction", fraction),
        ],
    );
    rules(
        mirror,
        &[(
            "!(has(self.percent) && has(self.fraction))",
            "percent and fraction exclude each other",
        )],
    )
}

fn cors() -> Value {
    let set = |about: &str, max: usize, items: Value| {
        with(
            list_of(about, max, items),
            json!({"x-kubernetes-list-type": "set"}),
        )
    };
    let alone = |list: Value| {
        rules(
            list,
            &[("!('*' in self) || size(self) == 1", "* stands alone")],
        )
    };
    let header = || with(sized("A header.", 1, 256), json!({"pattern": HEADER}));
    let origin = with(
        sized("An origin, such as https://example.com.", 1, 253),
        json!({"pattern": "(^\\*$)|(^(http(s)?):\\/\\/(((\\*\\.)?([a-zA-Z0-9\\-]+\\.)*[a-zA-Z0-9-]+|\\*)(:([0-9]{1,5}))?)$)"}),
    );
    let methods: Vec<&str> = METHODS.into_iter().chain(["*"]).collect();
    let age = with(
        number("Seconds that a browser remembers it.", 1),
        json!({"default": 5}),
    );
    object(
        "Which pages of other origins may ask.",
        &[],
        vec![
            ("allowOrigins", alone(set("Origins.", 64, origin))),
            (
                "allowMethods",
                alone(set("Methods.", 9, word("A method.", &methods, None))),
            ),
            (
                "allowHeaders",
                alone(set("Headers of requests.", 64, header())),
            ),
            (
                "exposeHeaders",
                set("Headers of answers that pages may read.", 64, header()),
            ),
            (
                "allowCredentials",
                json!({"type": "boolean", "description": "Whether cookies go with such requests."}),
            ),
            ("maxAge", age),
        ],
    )
}
