//! Create: POST to a collection, or to the subresources `binding`, `eviction` and `token`.

use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources;
use kontiki_base::status::{Reason, Status};
use kontiki_registry::{LazyObject, Validated, is_service};
use kontiki_scheme::kind::{Review, Subresource};
use kontiki_state::{Op, OpResult};

use crate::admission::{self, Request};
use crate::errors::{
    already_exists, definition_unavailable, namespace_not_found, namespace_terminating,
    not_supported,
};
use crate::request::body::Body;
use crate::request::decode::{decode, match_namespace};
use crate::request::{Context, ResponseObject, Target, WriteOptions, WriteResponse};
use crate::server::ApiServer;
use crate::verbs::contention::Contention;
use crate::verbs::write::{definition_check, echo, field_manager, namespace_check, op_error};

/// Attempts to find a generated name that is free; upstream's `maxNameGenerationCreateAttempts`.
const MAX_NAME_ATTEMPTS: u32 = 8;

/// The result of one attempt to store a new object.
enum Attempt {
    Created(ResponseObject),
    /// An object of this name exists.
    NameTaken(Status),
    /// Another request has taken the address, or changed the quota's usage. The next attempt sees
    /// that.
    Conflicted,
}

impl ApiServer {
    /// Creates an object; also POST to a subresource (binding, eviction).
    pub async fn create(
        &self,
        context: &Context,
        target: &Target,
        body: Body,
        options: &WriteOptions,
    ) -> Result<WriteResponse, Status> {
        self.authorize(context, "create", target).await?;
        context.audit.record_request(&body.value);
        // Rare branches are boxed, so that they do not add to the size of every create's future.
        match target.subresource {
            None => {}
            Some(Subresource::Binding) => {
                return Box::pin(self.bind(context, target, body, options)).await;
            }
            Some(Subresource::Eviction) => {
                return Box::pin(self.evict(context, target, body, options)).await;
            }
            Some(Subresource::Token) => {
                return Box::pin(self.request_token(context, target, body, options)).await;
            }
            Some(_) => {
                let message = "the server does not allow this method on the requested resource";
                return Err(Status::new(Reason::MethodNotAllowed, message));
            }
        }
        self.check_item_count(target, &target.kind, &body.value)?;
        if let Some(Review::Binding) = target.kind.review() {
            return Box::pin(self.bind_by_name(context, target, body, options)).await;
        }
        if let Some(review) = target.kind.review() {
            return Box::pin(self.review(context, target, review, body, options)).await;
        }
        let mut warnings = Vec::new();
        let mut object = decode(&target.kind, body, options.field_validation, &mut warnings)?;
        match_namespace(target, &mut object)?;
        target.kind.try_default(&mut object)?;
        let manager = field_manager(context, options);
        let now = self.now_rfc3339();
        let mut object = LazyObject::created(self.writer(target, &manager, &now), object);
        target.kind.to_stored(&mut object);
        let unknown = warnings.clone();
        let answer = self
            .create_object(context, target, object, options, &mut warnings)
            .await
            .map_err(|refused| refused.with_warnings(&unknown))?;
        Ok(WriteResponse::created(self.convert_response(&target.kind, answer).await?, warnings))
    }

    /// Admits, validates and stores a new object. Its defaults and managed fields are set already.
    pub(crate) async fn create_object(
        &self,
        context: &Context,
        target: &Target,
        mut object: LazyObject,
        options: &WriteOptions,
        warnings: &mut Vec<String>,
    ) -> Result<ResponseObject, Status> {
        if target.kind.review().is_some() || target.kind.is_virtual() {
            return Err(not_supported(&target.kind, "create"));
        }
        if target.kind.definition().is_some_and(|crd| crd.is_deleting) {
            let named = Target { name: Meta::new(&object).name().to_owned(), ..target.clone() };
            return Err(definition_unavailable(&named, &OpResult::Deleting));
        }
        if options.dry_run {
            self.check_namespace_locally(target)?;
        }
        let request = Request {
            server: self,
            context,
            target,
            operation: admission::Operation::Create,
            old: None,
            dry_run: options.dry_run,
            options: Some(options.into()),
        };
        let mut write = request.begin();
        write.mutate(&mut object).await?;
        warnings.append(&mut write.context.effects.warnings);
        let revision =
            if options.dry_run { Meta::new(&object).get("resourceVersion").cloned() } else { None };
        let answer = self.name_and_store(&request, object, warnings).await?;
        Ok(echo(answer, "resourceVersion", revision))
    }

    /// Attempts to store an admitted object until its generated name is free, and no other request
    /// interferes with its address or its quota.
    async fn name_and_store(
        &self,
        request: &Request<'_>,
        mut object: LazyObject,
        warnings: &mut Vec<String>,
    ) -> Result<ResponseObject, Status> {
        let context = request.context;
        let target = request.target;
        let meta = Meta::new(&object);
        let generates = meta.name().is_empty() && !meta.generate_name().is_empty();
        let has_revision = !meta.resource_version().is_empty();
        let may_choose_again = generates || is_service(&target.kind);
        let mut n_taken = 0;
        let n_warnings = warnings.len();
        let mut contention = Contention::new();
        loop {
            // Drop the warnings of the previous attempt, which this one repeats.
            warnings.truncate(n_warnings);
            // A copy is only needed if there may be another attempt: with another name or address,
            // or with new quota usage.
            let attempt =
                if may_choose_again { object.clone() } else { std::mem::take(&mut object) };
            let mut write = request.begin();
            let mut validated = write.validate(attempt, warnings).await?;
            // Upstream checks this in its store: after admission, and not in a dry run.
            if has_revision && !request.dry_run {
                let message = "resourceVersion should not be set on objects to be created";
                return Err(Status::internal(message));
            }
            let mut effects = write.context.effects;
            warnings.append(&mut effects.warnings);
            if !effects.ops.is_empty() && !may_choose_again {
                object = validated.object.clone();
            }
            self.fill_token_secret(context, target, &mut validated.object).await?;
            match self.store_new(request, validated, effects.ops).await? {
                Attempt::Created(answer) => return Ok(answer),
                Attempt::NameTaken(status) if !generates => return Err(status),
                Attempt::NameTaken(_) => {
                    n_taken += 1;
                    if n_taken == MAX_NAME_ATTEMPTS {
                        break;
                    }
                }
                Attempt::Conflicted => contention.wait_for_winner(self, context).await?,
            }
        }
        let base = Meta::new(&object).generate_name();
        let mut status = already_exists(&target.kind, base);
        let message = ", the server was not able to generate a unique name for the object";
        status.message.push_str(message);
        Err(status)
    }

    /// Commits an object that has its final name, together with the operations of its admission. A
    /// dry run only checks that the name is free.
    async fn store_new(
        &self,
        request: &Request<'_>,
        object: Validated,
        admission_ops: Vec<Op>,
    ) -> Result<Attempt, Status> {
        let target = request.target;
        // Only custom objects can need a conversion, whose future is large.
        let encoded = match target.kind.definition() {
            Some(_) => Box::pin(self.encode(&target.kind, object)).await?,
            None => object.encode()?,
        };
        let named = Target { name: encoded.key().name.to_string(), ..target.clone() };
        if request.dry_run {
            return match self.find(&named) {
                Some(_) => Err(already_exists(&target.kind, &named.name)),
                None => Ok(Attempt::Created(ResponseObject::Rendered(encoded.into_value(None)?))),
            };
        }
        let mut ops = encoded.create();
        ops.extend(namespace_check(target));
        ops.extend(definition_check(&target.kind));
        ops.extend(admission_ops);
        match self.commit(request.context, &named, ops).await? {
            done @ OpResult::Done { .. } => {
                let object = encoded.into_object(&done, None);
                Ok(Attempt::Created(ResponseObject::Object(object)))
            }
            OpResult::Aborted => Ok(Attempt::Conflicted),
            refused => {
                let status = self.create_error(&named, &refused);
                match refused {
                    OpResult::AlreadyExists { .. } => Ok(Attempt::NameTaken(status)),
                    _ => Err(status),
                }
            }
        }
    }

    /// The error for a create that the store rejected.
    fn create_error(&self, target: &Target, result: &OpResult) -> Status {
        let mut status = op_error(&target.kind, &target.name, result);
        let is_taken = status.has_local_reason(Reason::AlreadyExists);
        if is_taken && self.find(target).is_some_and(|existing| existing.header.deleting) {
            status.message.insert_str(0, "object is being deleted: ");
        }
        status
    }

    /// Checks the namespace without a transaction: for dry runs, and for requests that wait for
    /// something in the namespace.
    pub(crate) fn check_namespace_locally(&self, target: &Target) -> Result<(), Status> {
        if !target.kind.namespaced() {
            return Ok(());
        }
        match self.store().snapshot().find(resources::NAMESPACES, "", &target.namespace) {
            None => Err(namespace_not_found(&target.namespace)),
            Some(namespace) if namespace.header.deleting => {
                Err(namespace_terminating(target, &target.namespace))
            }
            Some(_) => Ok(()),
        }
    }
}
