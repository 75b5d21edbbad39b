//! Audit policies (`audit.k8s.io/v1` Policy): how much is recorded of which request, and at which
//! stages.
//!
//! Parses and validates a policy, and evaluates it for a request. The API server builds and writes
//! the events.

mod validate;

use kontiki_apimachinery::request_info::{RequestInfo, Resource, path_matches};
use serde::Deserialize;
use serde_json::Value;

/// How much of a request is recorded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Level {
    #[default]
    None,
    /// The user, verb, resource, timestamps and response status.
    Metadata,
    /// Metadata and the request body.
    Request,
    /// Metadata, the request body and the response body.
    RequestResponse,
}

/// The point in the handling of a request at which an event is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum Stage {
    /// Before the request is handled.
    RequestReceived,
    /// The response headers were sent. Only for long-running requests.
    ResponseStarted,
    /// The response is complete.
    ResponseComplete,
    /// The handler panicked.
    Panic,
}

impl Level {
    /// The name used in audit events.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "None",
            Self::Metadata => "Metadata",
            Self::Request => "Request",
            Self::RequestResponse => "RequestResponse",
        }
    }
}

impl Stage {
    /// The name used in audit events.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RequestReceived => "RequestReceived",
            Self::ResponseStarted => "ResponseStarted",
            Self::ResponseComplete => "ResponseComplete",
            Self::Panic => "Panic",
        }
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    kind: String,
    api_version: String,
    #[serde(default, rename = "metadata")]
    _metadata: Value,
    /// The first rule that matches a request applies.
    #[serde(default)]
    rules: Vec<Rule>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
}

/// The audit level of the requests that match every non-empty field of the rule.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: Option<bool>,
}

/// Resources of one group.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct GroupResources {
    #[serde(default)]
    group: String,
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
}

/// The audit settings for one request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Decision {
    pub level: Level,
    omitted: [bool; 4],
    /// Whether `metadata.managedFields` is omitted from recorded objects.
    pub omit_managed_fields: bool,
}

impl Decision {
    /// Whether an event is recorded at `stage`.
    pub fn records(&self, stage: Stage) -> bool {
        self.level > Level::None && !self.omitted[stage as usize]
    }
}

impl Policy {
    /// Decodes and validates a policy. The error is a single line.
    pub fn from_json(tree: Value) -> Result<Self, String> {
        let policy: Self = serde_json::from_value(tree).map_err(|error| error.to_string())?;
        let errors = validate::policy(&policy);
        if errors.is_empty() {
            return Ok(policy);
        }
        let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
        Err(errors.join("; "))
    }

    pub fn decide(&self, request: &RequestInfo<'_>) -> Decision {
        let rule = self.rules.iter().find(|rule| rule.matches(request));
        let rule_stages = rule.map_or(&[] as &[Stage], |rule| &rule.omit_stages);
        let mut omitted = [false; 4];
        for stage in self.omit_stages.iter().chain(rule_stages) {
            omitted[*stage as usize] = true;
        }
        Decision {
            level: rule.map_or(Level::None, |rule| rule.level),
            omitted,
            omit_managed_fields: rule
                .and_then(|rule| rule.omit_managed_fields)
                .unwrap_or(self.omit_managed_fields),
        }
    }
}

impl Rule {
    fn matches(&self, request: &RequestInfo<'_>) -> bool {
        let subject = request.subject;
        let is_user = |name: &String| subject.is_some_and(|subject| subject.name == name);
        let is_member =
            |group: &String| subject.is_some_and(|subject| subject.groups.contains(group));
        if !(self.users.is_empty() || self.users.iter().any(is_user))
            || !(self.user_groups.is_empty() || self.user_groups.iter().any(is_member))
            || !(self.verbs.is_empty() || self.verbs.iter().any(|verb| verb == request.verb))
        {
            return false;
        }
        if !self.resources.is_empty() || !self.namespaces.is_empty() {
            return request.resource.is_some_and(|resource| self.matches_resource(&resource));
        }
        if self.non_resource_urls.is_empty() {
            return true;
        }
        let mut urls = self.non_resource_urls.iter();
        request.resource.is_none() && urls.any(|url| path_matches(url, request.path))
    }

    fn matches_resource(&self, resource: &Resource<'_>) -> bool {
        let mut namespaces = self.namespaces.iter();
        if !self.namespaces.is_empty() && !namespaces.any(|pattern| pattern == resource.namespace) {
            return false;
        }
        self.resources.is_empty() || self.resources.iter().any(|group| group.matches(resource))
    }
}

impl GroupResources {
    fn matches(&self, resource: &Resource<'_>) -> bool {
        if self.group != resource.group {
            return false;
        }
        let mut names = self.resource_names.iter();
        let name_matches =
            self.resource_names.is_empty() || names.any(|name| name == resource.name);
        self.resources.is_empty()
            || name_matches
                && self.resources.iter().any(|pattern| resource_matches(pattern, resource))
    }
}

fn resource_matches(pattern: &str, resource: &Resource<'_>) -> bool {
    match pattern.split_once('/') {
        None => pattern == "*" || (resource.subresource.is_empty() && pattern == resource.resource),
        Some(("*", subresource)) => {
            !resource.subresource.is_empty() && subresource == resource.subresource
        }
        // As upstream, `pods/*` also matches `pods` itself.
        Some((plural, "*")) => plural == resource.resource,
        Some((plural, subresource)) => {
            plural == resource.resource && subresource == resource.subresource
        }
    }
}

#[cfg(test)]
mod tests;
