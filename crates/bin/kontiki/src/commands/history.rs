//! `kontiki history [KIND/NAME]`: lists the versions of an object, or the latest changes of all
//! objects, with who made them and when.

use anyhow::Result;
use kontiki_actions::history;
use kontiki_client::history::persistent::{self, Change};
use kontiki_client::history::{ChangeType, History, ObjectRef, Origin, Version};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_client::objects::ObjectClient;
use kontiki_client::secrets;
use kontiki_io::format::FormatArgs;
use kontiki_io::output;
use serde_json::{Value, json};

/// Maximum number of changed fields that a row lists.
const MAX_LISTED_FIELDS: usize = 3;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The object, as deployment/web or deployment web [default: the latest changes of all objects]
    #[arg(value_name = "KIND/NAME", num_args = 1..=2)]
    object: Vec<String>,
    /// The namespace [default: the context's for an object, otherwise all]
    #[arg(short, long)]
    namespace: Option<String>,
    /// Without an object: list the changes in all namespaces, which is the default
    #[arg(short = 'A', long, conflicts_with_all = ["object", "namespace"])]
    all_namespaces: bool,
    /// Without an object: the number of changes to list
    #[arg(long, value_name = "N", default_value_t = 50, conflicts_with = "object",
        value_parser = clap::value_parser!(u32).range(1..=50_000))]
    limit: u32,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    format: FormatArgs,
    /// Include the values of a Secret in the objects that JSON and YAML contain
    #[arg(long, requires = "FormatArgs", requires = "object")]
    show_secrets: bool,
}

/// The arguments that select an object.
#[derive(Debug, clap::Args)]
pub(super) struct ObjectArgs {
    /// The object, as deployment/web or deployment web
    #[arg(value_name = "KIND/NAME", required = true, num_args = 1..=2)]
    pub(super) object: Vec<String>,
    /// The namespace of the object [default: the context's]
    #[arg(short, long)]
    pub(super) namespace: Option<String>,
    #[command(flatten)]
    pub(super) kubeconfig: KubeconfigArgs,
}

impl ObjectArgs {
    /// Connects to the cluster, resolves the object's kind, and reads the object's history.
    pub(super) async fn read(&self) -> Result<(ObjectClient, ObjectRef, History)> {
        let objects = ObjectClient::connect(&self.kubeconfig).await?;
        let object = self.object.join("/");
        let object_ref = ObjectRef::parse(&objects, &object, self.namespace.as_deref())?;
        let history = history::read(&objects, &object_ref, &object).await?;
        if !history.is_kept {
            output::warn("this server keeps no history. It only has recent versions, in memory.");
        }
        if history.n_omitted > 0 {
            let n_omitted = history.n_omitted;
            output::warn(&format!(
                "the history is too long, so {n_omitted} older changes are left out"
            ));
        }
        Ok((objects, object_ref, history))
    }
}

pub async fn run(args: Args) -> Result<()> {
    if args.object.is_empty() {
        return list_recent(&args).await;
    }
    let target =
        ObjectArgs { object: args.object, namespace: args.namespace, kubeconfig: args.kubeconfig };
    let (_, _, history) = target.read().await?;
    if args.format.is_document() {
        let versions = history.versions.iter().map(|version| {
            let (_, time) = version.author();
            let object = if args.show_secrets {
                version.object.clone()
            } else {
                secrets::masked(&version.object)
            };
            json!({"revision": version.revision, "change": describe(version.change), "by": version.manager(),
                "user": version.user(), "time": time, "object": object})
        });
        let document = json!({"since": history.since, "versions": versions.collect::<Vec<_>>()});
        return args.format.print(&document);
    }
    let rows = history.versions.iter().enumerate().map(|(idx, version)| {
        let differences = history::differences_at(&history, idx).into_iter();
        let fields: Vec<String> = differences.map(|it| it.path).collect();
        let mut summary = summarize(version.change, &fields, version.n_contents);
        if includes_later_changes(version) {
            summary += " (includes later changes by controllers)";
        }
        let (author, time) = version.author();
        vec![version.revision.to_string(), time, author, summary]
    });
    output::table(&["REVISION", "TIME", "BY", "CHANGE"], &rows.collect::<Vec<_>>());
    Ok(())
}

/// Returns whether the stored version of a creation already includes later changes by controllers.
/// The history only records the object as it was just before the next change by a user.
fn includes_later_changes(version: &Version) -> bool {
    version.change == ChangeType::Created
        && version.origin != Origin::ManagedFields
        && version.object["metadata"]["generation"].as_u64() > Some(1)
}

/// Lists the latest changes of all objects. The oldest comes first, as in the history of a single
/// object.
async fn list_recent(args: &Args) -> Result<()> {
    let objects = ObjectClient::connect(&args.kubeconfig).await?;
    let recent = persistent::recent(&objects, args.namespace.as_deref(), args.limit).await?;
    let mut changes = Vec::new();
    for change in recent.changes.iter().rev() {
        changes.push((change, changed_fields(&objects, change).await));
    }
    if args.format.is_document() {
        let to_json = |(it, fields): &(&Change, Vec<String>)| {
            json!({"revision": it.revision, "change": describe(it.change), "user": it.user, "time": it.time,
                "resource": it.resource, "namespace": it.namespace, "name": it.name, "fields": fields,
                "contents": it.n_contents})
        };
        let changes: Vec<Value> = changes.iter().map(to_json).collect();
        return (args.format).print(&json!({"changes": changes, "more": recent.has_more}));
    }
    if changes.is_empty() {
        println!(
            "No user has changed anything in the last seven days, among the objects that you may \
             see."
        );
        return Ok(());
    }
    let row = |(it, fields): &(&Change, Vec<String>)| {
        let namespace = if it.namespace.is_empty() { "-" } else { &it.namespace };
        vec![
            it.revision.to_string(),
            it.time.clone(),
            it.user.clone(),
            namespace.to_owned(),
            it.title(),
            summarize(it.change, fields, it.n_contents),
        ]
    };
    let headers = ["REVISION", "TIME", "BY", "NAMESPACE", "OBJECT", "CHANGE"];
    output::table(&headers, &changes.iter().map(row).collect::<Vec<_>>());
    if recent.has_more {
        eprintln!("There are older changes. To see them, raise --limit or choose a --namespace.");
    }
    Ok(())
}

/// The fields that a change touched. Empty if they cannot be determined, as when the kind is gone
/// or its conversion webhook is down.
async fn changed_fields(objects: &ObjectClient, change: &Change) -> Vec<String> {
    if change.change != ChangeType::Changed {
        return Vec::new();
    }
    let Some(collection) = change.collection(&change.namespace) else {
        return Vec::new();
    };
    let items =
        persistent::items_at(objects, &collection, change.revision).await.into_iter().flatten();
    items.flat_map(persistent::Item::changed_fields).collect()
}

fn summarize(change: ChangeType, fields: &[String], n_contents: u64) -> String {
    let listed = fields[..fields.len().min(MAX_LISTED_FIELDS)].join(", ");
    match (change, fields.len(), n_contents) {
        (ChangeType::Changed, 1..=MAX_LISTED_FIELDS, _) => listed,
        (ChangeType::Changed, n @ 1.., _) => format!("{listed} and {} more", n - MAX_LISTED_FIELDS),
        (_, _, 1) => "deleted, with 1 object".to_owned(),
        (_, _, 2..) => format!("deleted, with {n_contents} objects"),
        _ => describe(change).to_owned(),
    }
}

fn describe(change: ChangeType) -> &'static str {
    match change {
        ChangeType::Initial => "(state at the start of the history)",
        ChangeType::Created => "created",
        ChangeType::Changed => "changed",
        ChangeType::Deleted => "deleted",
    }
}
