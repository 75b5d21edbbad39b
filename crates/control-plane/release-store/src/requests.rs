//! Serves the paths below `/releases`, which [`kontiki_releases`] describes.
//!
//! Releases have no RBAC resource of their own, so that existing roles work with them. Whoever may
//! list a namespace's Deployments may list its releases, and whoever may change those Deployments
//! may make a release.

use bytes::Bytes;
use http::Method;
use kontiki_apimachinery::names::dns1123_label;
use kontiki_apiserver::extensions::aggregation::RequestInfo;
use kontiki_apiserver::{ApiServer, Context};
use kontiki_base::status::{Reason, Status};
use kontiki_releases::{
    Collection, List, Outcome, PATH, Reply, Request, Step, StoredContents, project_name,
};
use kontiki_replication::ReplicatedStore;
use serde_json::json;

use crate::contents;
use crate::project::Caller;
use crate::records::{self, unavailable};

/// The most projects that one namespace may have.
pub(crate) const MAX_PROJECTS: usize = 200;
/// The size limit of a release's list of collections, which has room for about 250 of them.
const MAX_COLLECTIONS_BYTES: usize = 20 << 10;
/// A token must be too long to guess, and short enough to store.
const TOKEN_BYTES: std::ops::RangeInclusive<usize> = 16..=64;

/// Authorizes and serves a request. Returns the JSON body of the response.
pub async fn serve(
    store: &dyn ReplicatedStore,
    api: &ApiServer,
    context: &Context,
    request: http::Request<Bytes>,
) -> Result<String, Status> {
    let path = request.uri().path().strip_prefix(PATH).unwrap_or_default();
    let segments = Vec::from_iter(path.trim_end_matches('/').split('/').skip(1));
    if segments.first().is_some_and(|it| !dns1123_label(it).is_empty())
        || segments.get(1).is_some_and(|it| project_name(it) != *it)
    {
        return Err(Status::bad_request("invalid name of a namespace or project"));
    }
    store.read_barrier().await.map_err(unavailable)?;
    let server = Server { store, api, context };
    let response = match (request.method(), &segments[..]) {
        (&Method::GET, []) => json!(server.list_all().await),
        (&Method::GET, [namespace]) => json!(server.list(namespace).await?),
        (&Method::GET, [namespace, project, number]) => {
            json!(server.contents(namespace, project, number).await?)
        }
        (&Method::POST, [namespace, project]) => {
            let request = serde_json::from_slice(request.body())
                .map_err(|error| Status::bad_request(format!("invalid request: {error}")))?;
            json!(server.step(namespace, project, request).await?)
        }
        _ => return Err(Status::new(Reason::MethodNotAllowed, "the method is not supported")),
    };
    Ok(response.to_string())
}

struct Server<'a> {
    store: &'a dyn ReplicatedStore,
    api: &'a ApiServer,
    context: &'a Context,
}

fn deployments(namespace: &str) -> Collection {
    Collection { group: "apps".into(), resource: "deployments".into(), namespace: namespace.into() }
}

impl Server<'_> {
    async fn authorize(&self, verb: &'static str, collection: Collection) -> Result<(), Status> {
        let Collection { group, resource, namespace } = collection;
        let info = RequestInfo { verb, group, resource, namespace, ..RequestInfo::default() };
        self.api.authorize_request(self.context, &info).await
    }

    /// The releases of all namespaces in which the user may list them.
    async fn list_all(&self) -> List {
        let projects = records::list(&self.store.store().snapshot(), None);
        let mut namespaces = Vec::from_iter(projects.iter().map(|it| it.namespace.as_str()));
        namespaces.dedup();
        let mut all = List::default();
        for namespace in namespaces {
            if let Ok(list) = self.list(namespace).await {
                all.items.extend(list.items);
            }
        }
        all
    }

    async fn list(&self, namespace: &str) -> Result<List, Status> {
        self.authorize("list", deployments(namespace)).await?;
        let snapshot = self.store.store().snapshot();
        let mut projects = records::list(&snapshot, Some(namespace));
        projects.retain(|it| !records::is_orphaned(&snapshot, it));
        let releases = projects.iter().flat_map(|it| &it.releases);
        Ok(List { items: releases.map(|it| it.release.clone()).collect() })
    }

    async fn contents(
        &self,
        namespace: &str,
        project: &str,
        number: &str,
    ) -> Result<StoredContents, Status> {
        self.authorize("list", deployments(namespace)).await?;
        let snapshot = self.store.store().snapshot();
        let found = records::find(&snapshot, namespace, project).and_then(|project| {
            let stored =
                project.releases.iter().find(|it| Ok(it.release.number) == number.parse())?;
            Some((stored.clone(), contents::read(&snapshot, &stored.contents_id)?))
        });
        drop(snapshot);
        let Some((stored, contents)) = found else {
            let message = format!("the cluster does not have the objects of release {number}");
            return Err(Status::new(Reason::NotFound, message));
        };
        // The contents may have Secrets, and objects of other namespaces.
        for collection in stored.collections {
            self.authorize("get", collection).await?;
        }
        Ok(StoredContents { contents, is_own: stored.release.author == self.context.user.name })
    }

    async fn step(&self, namespace: &str, name: &str, request: Request) -> Result<Reply, Status> {
        let Request { token, mut step } = request;
        validate(&token, &step)?;
        let now_unix_ms = self.api.options().clock.unix_ms();
        let running_id = || {
            let project = records::find(&self.store.store().snapshot(), namespace, name)?;
            project.running(&token).map(|it| it.contents_id.clone())
        };

        // Only the first step needs a right. After it the token is enough, so that a release can be
        // ended even if its author has lost that right meanwhile.
        let mut warning = None;
        match &mut step {
            Step::Lock { .. } => self.admit(namespace, name).await?,
            // A reader of such a release needs the right to get everything.
            Step::Begin(it) if json!(it.collections).to_string().len() > MAX_COLLECTIONS_BYTES => {
                let all = "*".to_owned();
                let everything =
                    Collection { group: all.clone(), resource: all, namespace: String::new() };
                it.collections = [everything].into();
            }
            // The final contents are written before the record says that they exist.
            Step::Finish(ending) => {
                if let (Some(id), Some(text)) = (running_id(), &ending.contents) {
                    warning = contents::write(self.api, namespace, &id, text).await?;
                }
                if warning.is_some() {
                    ending.contents = None;
                }
            }
            _ => {}
        }

        let contents_id = &self.api.options().random.uuid();
        let caller = Caller { user: &self.context.user, token: &token, now_unix_ms, contents_id };
        let reply =
            records::update(self.store, (namespace, name), |it| it.step(&caller, &step)).await?;

        // The first contents are written after the record, because the leader deletes contents that
        // no record refers to.
        if let Step::Begin(beginning) = &step
            && let (Some(id), Some(text)) = (running_id(), &beginning.contents)
        {
            warning = contents::write(self.api, namespace, &id, text).await?;
        }
        Ok(Reply { warning, ..reply })
    }

    /// Checks that the user may take the lock, and that there is room for the project.
    async fn admit(&self, namespace: &str, name: &str) -> Result<(), Status> {
        self.authorize("patch", deployments(namespace)).await?;
        let projects = records::list(&self.store.store().snapshot(), Some(namespace));
        if projects.len() >= MAX_PROJECTS && projects.iter().all(|it| it.name != name) {
            let message = format!(
                "namespace {namespace} already has the releases of {MAX_PROJECTS} projects. Delete \
                 those of an old project with `kontiki releases --forget --project NAME`."
            );
            return Err(Status::new(Reason::Forbidden, message));
        }
        Ok(())
    }
}

fn validate(token: &str, step: &Step) -> Result<(), Status> {
    if !TOKEN_BYTES.contains(&token.len()) {
        return Err(Status::bad_request(format!("token: expected {TOKEN_BYTES:?} bytes")));
    }
    match step {
        Step::Finish(ending) if ending.outcome == Outcome::Running => {
            Err(Status::bad_request("outcome: a finished release cannot be running"))
        }
        _ => Ok(()),
    }
}
