//! Texts with nginx's variables, such as `https://$host/login?rd=$escaped_request_uri` or `/$2`.

/// A piece of a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part<'a> {
    Text(&'a str),
    Variable(Variable<'a>),
    /// A variable that the proxy does not have.
    Unknown(&'a str),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variable<'a> {
    /// `$1` to `$9`: a group of the path's regular expression.
    Capture(usize),
    /// `$host`, without a port.
    Host,
    /// `$http_host`, with the port that the client has named.
    Authority,
    Scheme,
    Method,
    /// `$request_uri`: the path and query as they were sent.
    RequestUri,
    /// `$escaped_request_uri`: the same, encoded as the value of a query parameter.
    EscapedRequestUri,
    /// `$uri`.
    Path,
    /// `$args`.
    Query,
    /// `$is_args`: `?` if there is a query.
    QueryMark,
    ClientAddress,
    /// `$http_NAME`, with underscores in place of hyphens.
    Header(&'a str),
    /// `$namespace`.
    Namespace,
    /// `$service_name`.
    Service,
}

/// Splits a template into its parts.
pub fn parts(template: &str) -> impl Iterator<Item = Part<'_>> {
    let mut rest = template;
    std::iter::from_fn(move || {
        let (part, after) = match rest.strip_prefix('$') {
            Some(after_dollar) => {
                let (name, after) = split_name(after_dollar);
                let part = variable(name).map_or(Part::Unknown(name), Part::Variable);
                (part, after)
            }
            None if rest.is_empty() => return None,
            None => {
                let (text, after) = rest.split_at(rest.find('$').unwrap_or(rest.len()));
                (Part::Text(text), after)
            }
        };
        rest = after;
        Some(part)
    })
}

/// Splits `text` into the variable name at its start and the rest.
fn split_name(text: &str) -> (&str, &str) {
    if let Some(braced) = text.strip_prefix('{') {
        return braced.split_once('}').unwrap_or((text, ""));
    }
    if text.starts_with(|it: char| it.is_ascii_digit()) {
        return text.split_at(1);
    }
    let end = text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    text.split_at(end.unwrap_or(text.len()))
}

fn variable(name: &str) -> Option<Variable<'_>> {
    Some(match name {
        "host" | "server_name" => Variable::Host,
        "http_host" | "best_http_host" => Variable::Authority,
        "scheme" | "pass_access_scheme" => Variable::Scheme,
        "request_method" => Variable::Method,
        "request_uri" => Variable::RequestUri,
        "escaped_request_uri" => Variable::EscapedRequestUri,
        "uri" => Variable::Path,
        "args" | "query_string" => Variable::Query,
        "is_args" => Variable::QueryMark,
        "remote_addr" => Variable::ClientAddress,
        "namespace" => Variable::Namespace,
        "service_name" => Variable::Service,
        _ => match name.as_bytes() {
            [digit @ b'1'..=b'9'] => Variable::Capture(usize::from(digit - b'0')),
            _ => Variable::Header(name.strip_prefix("http_").filter(|it| !it.is_empty())?),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_end_where_nginx_ends_them() {
        let all: Vec<Part<'_>> = parts("/$12${host}x$http_x_a.$nope$").collect();
        let expected = [
            Part::Text("/"),
            Part::Variable(Variable::Capture(1)),
            Part::Text("2"),
            Part::Variable(Variable::Host),
            Part::Text("x"),
            Part::Variable(Variable::Header("x_a")),
            Part::Text("."),
            Part::Unknown("nope"),
            Part::Unknown(""),
        ];
        assert_eq!(all, expected);
    }
}
