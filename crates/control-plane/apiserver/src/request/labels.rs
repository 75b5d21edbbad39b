//! Describes a request with the labels of kube-apiserver's metrics.

use kontiki_base::metrics::Request;
use kontiki_scheme::kind::Subresource;

use super::Target;

/// The labels of a request, given the verb that it is authorized with. Without a target, only the
/// verb is set.
pub fn metric_labels<'a>(verb: &str, target: Option<&'a Target>) -> Request<'a> {
    let subresource = target.and_then(|target| target.subresource);
    let verb = match verb {
        _ if subresource.is_some_and(|it| it.is_connect() || it == Subresource::Log) => "CONNECT",
        "get" | "head" => "GET",
        "list" => "LIST",
        "watch" => "WATCH",
        "create" | "post" => "POST",
        "update" | "put" => "PUT",
        "patch" => "PATCH",
        "delete" | "deletecollection" => "DELETE",
        _ => "other",
    };
    let Some(target) = target else {
        return Request { verb, ..Request::default() };
    };
    let scope = match (target.name.is_empty() && verb != "POST", target.namespace.is_empty()) {
        (false, _) => "resource",
        (true, false) => "namespace",
        (true, true) => "cluster",
    };
    Request {
        verb,
        group: target.kind.group(),
        version: target.kind.version(),
        resource: target.kind.plural(),
        subresource: subresource.map_or("", Subresource::name),
        scope,
        is_dry_run: false,
    }
}
