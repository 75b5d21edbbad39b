//! `Kind`: a handle, cheap to clone, for everything that the rest of the system needs to know about
//! one version of a kind.
//!
//! A kind is either built in (`BuiltIn`, a static) or defined by a CRD (see `docs/design/api.md`).
//! Behavior that is specific to a kind lives in its `Hooks`. What all kinds share (metadata,
//! resetting the status, the generation) is implemented here. Not here: code that refers to a
//! specific kind.

use std::sync::Arc;

use kontiki_apimachinery::field_error::{FieldError, invalid_status};
use kontiki_apimachinery::json::find;
use kontiki_apimachinery::meta::{Meta, StatusMetadata};
use kontiki_apimachinery::{meta, pattern, schema};
use kontiki_base::status::Status;
use serde_json::{Value, json};

use crate::admission::{AdmissionContext, Denied, ObjectReader};
use crate::custom::CustomKind;

mod built_in;
mod cache;
mod conversion;
mod maybe_static;
mod metadata;
mod properties;
mod row;
mod size_limits;

pub use built_in::{BuiltIn, Hooks};
pub use conversion::Conversion;
pub use maybe_static::MaybeStatic;
pub use row::Row;

/// One kind in one version. Cheap to clone.
#[derive(Clone)]
pub enum Kind {
    /// Compiled into the server.
    BuiltIn(&'static BuiltIn),
    /// Defined by a CRD.
    Custom(Arc<CustomKind>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Gvk<'a> {
    /// API group, empty for the core group.
    pub group: &'a str,
    /// Version, such as `v1`.
    pub version: &'a str,
    /// Kind, such as `Deployment`.
    pub kind: &'a str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Subresource {
    Status,
    /// `scale` (autoscaling/v1 Scale).
    Scale,
    /// `binding` (pods).
    Binding,
    /// `eviction` (pods, policy/v1 Eviction).
    Eviction,
    /// `log` (pods, plain text).
    Log,
    /// `finalize` (namespaces).
    Finalize,
    /// `approval` (certificate signing requests).
    Approval,
    /// `token` (service accounts, authentication.k8s.io/v1 TokenRequest).
    Token,
    /// `exec` (pods): runs a command in a container, with its streams on an upgraded connection.
    Exec,
    /// `attach` (pods): the streams of a container's main process.
    Attach,
    /// `portforward` (pods): connections to ports of a pod.
    PortForward,
    /// `proxy` (pods, services, nodes): forwards HTTP requests.
    Proxy,
    /// `ephemeralcontainers` (pods).
    EphemeralContainers,
    /// `resize` (pods).
    Resize,
}

impl Subresource {
    pub const ALL: [Self; 14] = [
        Self::Status,
        Self::Scale,
        Self::Binding,
        Self::Eviction,
        Self::Log,
        Self::Finalize,
        Self::Approval,
        Self::Token,
        Self::Exec,
        Self::Attach,
        Self::PortForward,
        Self::Proxy,
        Self::EphemeralContainers,
        Self::Resize,
    ];

    /// The last segment of its URL.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Scale => "scale",
            Self::Binding => "binding",
            Self::Eviction => "eviction",
            Self::Log => "log",
            Self::Finalize => "finalize",
            Self::Approval => "approval",
            Self::Token => "token",
            Self::Exec => "exec",
            Self::Attach => "attach",
            Self::PortForward => "portforward",
            Self::Proxy => "proxy",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
        }
    }

    /// Parses the last segment of a URL.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|subresource| subresource.name() == name)
    }

    /// Verbs served, as discovery lists them.
    pub const fn verbs(self) -> &'static [&'static str] {
        match self {
            Self::Status
            | Self::Scale
            | Self::Approval
            | Self::EphemeralContainers
            | Self::Resize => &["get", "patch", "update"],
            Self::Binding | Self::Eviction | Self::Token => &["create"],
            Self::Log => &["get"],
            Self::Finalize => &["update"],
            Self::Exec | Self::Attach | Self::PortForward => &["create", "get"],
            Self::Proxy => &["create", "delete", "get", "patch", "update"],
        }
    }

    /// Whether it connects the client with a node rather than read or write an object (upstream's
    /// `Connecter`).
    pub const fn is_connect(self) -> bool {
        matches!(self, Self::Exec | Self::Attach | Self::PortForward | Self::Proxy)
    }
}

/// Kinds whose objects are answered or executed immediately, and never stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Review {
    Token,
    SelfSubject,
    SubjectAccess,
    LocalSubjectAccess,
    SelfSubjectAccess,
    SelfSubjectRules,
    /// `Binding`, which assigns a pod to a node.
    Binding,
}

/// A column of `kubectl get`.
#[derive(Debug, Clone, Copy)]
pub struct Column {
    pub name: &'static str,
    /// `string`, `integer`, ...
    pub kind: &'static str,
    /// `name` for the first column, else empty.
    pub format: &'static str,
    pub description: &'static str,
    /// 0, or 1 for `-o wide` only.
    pub priority: i32,
    /// Computes the cell: `(object, now in unix ms)`. If `None`, the cell comes from the kind's
    /// `row` hook.
    pub cell: Option<fn(&Value, u64) -> Value>,
}

impl Column {
    /// The object's name, the first column of every kind.
    pub const NAME: Self = Self {
        format: "name",
        cell: Some(|object, _| crate::table::name(object)),
        ..Self::text("Name", meta::NAME_DESCRIPTION)
    };
    /// The object's age, usually the last column without `-o wide`.
    pub const AGE: Self =
        Self { cell: Some(crate::table::age), ..Self::text("Age", meta::AGE_DESCRIPTION) };

    /// The entry in a Table's `columnDefinitions`.
    pub fn definition(&self) -> Value {
        json!({
            "name": self.name, "type": self.kind, "format": self.format, "description": self.description,
            "priority": self.priority,
        })
    }

    pub const fn text(name: &'static str, description: &'static str) -> Self {
        Self::typed(name, "string", description)
    }

    pub const fn wide_text(name: &'static str, description: &'static str) -> Self {
        Self::text(name, description).wide()
    }

    pub const fn integer(name: &'static str, description: &'static str) -> Self {
        Self::typed(name, "integer", description)
    }

    pub const fn boolean(name: &'static str, description: &'static str) -> Self {
        Self::typed(name, "boolean", description)
    }

    /// A column of another type, such as `date`.
    pub const fn typed(name: &'static str, kind: &'static str, description: &'static str) -> Self {
        Self { name, kind, format: "", description, priority: 0, cell: None }
    }

    /// Shows the column only with `-o wide`.
    pub const fn wide(self) -> Self {
        Self { priority: 1, ..self }
    }
}

impl Kind {
    pub fn has_subresource(&self, subresource: Subresource) -> bool {
        self.subresources().contains(&subresource)
    }

    pub fn has_status(&self) -> bool {
        self.has_subresource(Subresource::Status)
    }

    /// Fills in defaults. Call after `schema::check`; use `try_default` for an object that a client
    /// sent.
    pub fn default(&self, object: &mut Value) {
        meta::drop_empty(object);
        match self {
            Self::BuiltIn(kind) => (kind.hooks.default)(object),
            Self::Custom(kind) => kind.default(object),
        }
    }

    /// Adds the fields that Go writes even if they are unset. Objects are stored and compared in
    /// this form.
    pub fn complete(&self, object: &mut Value) {
        if let Self::BuiltIn(_) = self {
            schema::complete(&self.schema(), object);
        }
    }

    /// Checks types, prunes unknown fields and returns their paths. Fails with the decoder's
    /// message if a type is wrong.
    pub fn prune(&self, object: &mut Value) -> Result<Vec<String>, String> {
        match self {
            Self::BuiltIn(_) => {
                schema::check(&self.schema(), object).map(|checked| checked.unknown)
            }
            Self::Custom(kind) => kind.prune(object),
        }
        .map_err(|error| error.to_string())
    }

    /// Like `prune`, but for an applied configuration: zero values are kept, because they reset
    /// existing values.
    pub fn prune_applied(&self, object: &mut Value) -> Result<Vec<String>, String> {
        match self {
            Self::BuiltIn(_) => {
                schema::check_applied(&self.schema(), object).map(|checked| checked.unknown)
            }
            Self::Custom(kind) => kind.prune_applied(object),
        }
        .map_err(|error| error.to_string())
    }

    /// Normalizes an object like one that a client has sent: without zero values, and with
    /// canonical quantities. Controllers and server-side apply need this so that a different
    /// spelling does not count as a change.
    pub fn canonicalize(&self, object: &mut Value) {
        if let Self::BuiltIn(_) = self {
            // An invalid object is not changed here. If a client sends it, validation reports the
            // error.
            let _ = self.prune(object);
        }
    }

    /// Runs the kind's own admission, which may read the request and other objects.
    pub fn admit(
        &self,
        new: &mut Value,
        old: Option<&Value>,
        admission: &AdmissionContext<'_>,
    ) -> Result<(), Denied> {
        (self.hooks().admit)(new, old, admission)
    }

    /// Runs the kind's own admission of a deletion.
    pub fn admit_delete(&self, object: &Value) -> Result<(), Denied> {
        (self.hooks().admit_delete)(object)
    }

    /// Before a create: drops the fields that a client may not set, and initializes the generation
    /// and the status.
    pub fn prepare_create(&self, object: &mut Value) {
        let initializes_status = self.has_status() && !self.status_on_create();
        if initializes_status && let Some(fields) = object.as_object_mut() {
            fields.remove("status");
        }
        meta::prepare_create(object, self.has_generation());
        (self.hooks().prepare_create)(object);
        // Scripts read the status of an object right after creating it, before any controller has
        // written one.
        if initializes_status
            && let Self::BuiltIn(_) = self
            && object["status"].is_null()
            && let Some(status) = self.stored().schema().field("status")
        {
            object["status"] = status.zero_value();
        }
    }

    /// Before an update: restores the status and the immutable metadata, and updates the
    /// generation.
    pub fn prepare_update(&self, new: &mut Value, old: &Value) {
        if self.has_status() {
            copy_field(new, old, "status");
        }
        meta::prepare_update(new, old);
        (self.hooks().prepare_update)(new, old);
        self.update_generation(new, old);
    }

    /// Increments the generation if the desired state has changed, for kinds that have one.
    pub fn update_generation(&self, new: &mut Value, old: &Value) {
        match self {
            Self::BuiltIn(kind) if kind.has_generation => meta::update_generation(new, old),
            Self::BuiltIn(_) => {}
            Self::Custom(kind) => kind.update_generation(new, old),
        }
    }

    /// Runs when an object is first marked for deletion.
    pub fn prepare_delete(&self, object: &mut Value, now: &str) {
        (self.hooks().prepare_delete)(object, now);
    }

    const fn status_metadata(&self) -> StatusMetadata {
        match self {
            Self::BuiltIn(kind) => kind.status_metadata,
            Self::Custom(_) => StatusMetadata::Unchanged,
        }
    }

    /// Before an update of the status subresource: restores everything except the status and, for
    /// most kinds, the metadata.
    pub fn prepare_status(&self, new: &mut Value, old: &Value) {
        meta::prepare_status(new, old, self.status_metadata());
        (self.hooks().prepare_status)(new, old);
    }

    /// Before an update of the approval subresource, which works like a status update.
    pub fn prepare_approval(&self, new: &mut Value, old: &Value) {
        meta::prepare_status(new, old, self.status_metadata());
        (self.hooks().prepare_approval)(new, old);
    }

    /// Before an update of a subresource that covers a part of the spec, such as `resize`: restores
    /// everything else, except for the managed fields.
    pub fn prepare_subresource(&self, part: Subresource, new: &mut Value, old: &Value) {
        meta::prepare_subresource(new, old, |kept, sent| {
            (self.hooks().prepare_subresource)(part, kept, sent);
        });
        self.update_generation(new, old);
    }

    /// Before an update of the finalize subresource: restores everything except `spec.finalizers`.
    pub fn prepare_finalize(&self, new: &mut Value, old: &Value) {
        meta::prepare_finalize(new, old);
    }

    /// Validates a create or update, including the metadata.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = match old {
            None => self.validate_new_metadata(new),
            Some(old) => self.validate_changed_metadata(new, old),
        };
        match self {
            Self::BuiltIn(kind) => {
                let validate = |new: &Value, old: Option<&Value>| {
                    pattern::with_budget(|| (kind.hooks.validate)(new, old))
                };
                let kind_errors = validate(new, old);
                // A stored quantity may not be in canonical form. Canonicalizing it must not count
                // as a change of an immutable field.
                let differs_only_in_form = |old: &Value| {
                    let mut canonical = old.clone();
                    self.stored().canonicalize(&mut canonical);
                    self.stored().complete(&mut canonical);
                    canonical != *old && validate(new, Some(&canonical)).is_empty()
                };
                if !kind_errors.is_empty() && !old.is_some_and(differs_only_in_form) {
                    errors.extend(kind_errors);
                }
            }
            Self::Custom(kind) => return kind.validate_after(errors, new, old),
        }
        errors
    }

    /// Like [`Self::validate`] for an update, but may leave out errors that `old` has too.
    pub fn validate_changes(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let fields = self.built_in().map_or(&[][..], |kind| kind.validated_fields);
        let is_unchanged = |pointer: &&str| find(new, pointer) == find(old, pointer);
        if !fields.is_empty() && fields.iter().all(is_unchanged) {
            return self.validate_changed_metadata(new, old);
        }
        self.validate(new, Some(old))
    }

    /// Validates a new object, including the metadata. Also returns warnings in addition to those
    /// of [`Self::warnings`].
    pub fn validate_create(&self, new: &Value) -> (Vec<FieldError>, Vec<String>) {
        let Some(examine) = self.hooks().validate_create else {
            return (self.validate(new, None), Vec::new());
        };
        let mut errors = self.validate_new_metadata(new);
        let (kind_errors, warnings) = examine(new);
        errors.extend(kind_errors);
        (errors, warnings)
    }

    /// Validates a write against other objects, such as its namespace.
    pub fn validate_in_cluster(
        &self,
        new: &Value,
        old: Option<&Value>,
        objects: &dyn ObjectReader,
    ) -> Vec<FieldError> {
        (self.hooks().validate_in_cluster)(new, old, objects)
    }

    /// Validates a status update, including the metadata.
    pub fn validate_status(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = meta::validate_update(new, old);
        match self {
            Self::BuiltIn(kind) => errors.extend((kind.hooks.validate_status)(new, old)),
            Self::Custom(kind) => errors.extend(kind.validate(new, Some(old))),
        }
        errors
    }

    /// Validates an update of a part of the spec, including the metadata.
    pub fn validate_subresource(
        &self,
        part: Subresource,
        new: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = meta::validate_update(new, old);
        errors.extend((self.hooks().validate_subresource)(part, new, old));
        errors
    }

    /// Validates an approval, including the metadata.
    pub fn validate_approval(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = meta::validate_update(new, old);
        errors.extend((self.hooks().validate_approval)(new, old));
        errors
    }

    /// Warnings for the client. For a create, call this before `prepare_create`.
    pub fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        match self {
            Self::BuiltIn(kind) => (kind.hooks.warnings)(new, old),
            Self::Custom(_) => meta::finalizer_warnings(new, old),
        }
    }

    /// Warnings about the fields that `prepare_create` and `prepare_update` will drop.
    pub fn dropped_warnings(&self, sent: &Value) -> Vec<String> {
        (self.hooks().dropped_warnings)(sent)
    }

    /// The selectable fields of a custom resource. They are read from the object, because the CRD
    /// may have declared other ones when the object was stored.
    pub fn custom_fields(&self, object: &Value) -> Option<Vec<(&str, String)>> {
        match self {
            Self::BuiltIn(_) => None,
            Self::Custom(kind) => Some(kind.fields(object)),
        }
    }

    /// The `Scale` of an object, or the reason why it has none.
    pub fn scale_of(&self, object: &Value) -> Result<Value, String> {
        match self {
            Self::BuiltIn(_) => Ok(crate::scale::scale_of(object)),
            Self::Custom(kind) => kind.scale_of(object).map_err(|error| error.to_string()),
        }
    }

    /// Writes a `Scale` back into its object.
    pub fn apply_scale(&self, object: &mut Value, scale: &Value) -> Result<(), Vec<FieldError>> {
        match self {
            Self::BuiltIn(_) => crate::scale::apply_scale(object, scale),
            Self::Custom(kind) => kind.apply_scale(object, scale),
        }
    }

    /// Selectable fields of a stored object beyond `metadata.name` and `metadata.namespace`.
    pub fn fields(&self, object: &Value) -> Vec<(&str, String)> {
        (self.stored().hooks().fields)(object)
    }

    /// Whether a field selector may name `field`.
    pub fn can_select(&self, field: &str) -> bool {
        field == "metadata.name"
            || (self.namespaced() && field == "metadata.namespace")
            || self.selectable().contains(&field)
    }

    /// The `Invalid` response for the validation errors of `object`.
    pub fn invalid(&self, object: &Value, errors: &[FieldError]) -> Status {
        let meta = Meta::new(object);
        let name = if meta.name().is_empty() { meta.generate_name() } else { meta.name() };
        let errors = (self.hooks().redact_errors)(object, errors);
        invalid_status(self.group(), self.kind(), name, &errors)
    }
    /// Whether both handles refer to the same instance. Unlike `==`, this distinguishes revisions
    /// of a CRD.
    pub fn ptr_eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::BuiltIn(a), Self::BuiltIn(b)) => std::ptr::eq(*a, *b),
            (Self::Custom(a), Self::Custom(b)) => Arc::ptr_eq(a, b),
            _ => false,
        }
    }
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Kind({}/{})", self.resource(), self.version())
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Self) -> bool {
        self.gvk() == other.gvk()
    }
}

impl Eq for Kind {}

/// Copies a top-level field from `old` to `new`, or removes it if `old` lacks it.
pub fn copy_field(new: &mut Value, old: &Value, field: &str) {
    let Some(fields) = new.as_object_mut() else {
        return;
    };
    match old.get(field) {
        // Comparing is much cheaper than copying, and most updates leave the field as it is.
        Some(value) if fields.get(field) == Some(value) => {}
        Some(value) => {
            fields.insert(field.to_owned(), value.clone());
        }
        None => {
            fields.remove(field);
        }
    }
}
