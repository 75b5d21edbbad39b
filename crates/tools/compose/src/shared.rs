//! Converts the top-level volumes, configs and secrets of a project, which its services share.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Context, Result, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{
    ConfigMap, HostPathVolumeSource, NFSVolumeSource, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, PersistentVolumeClaimVolumeSource, Secret, Volume,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::volumes::{claim_class_name, clean_path};
use kontiki_client::typed::Decode as _;
use kontiki_volume_copies::standby::PROMOTION;
use serde_json::{Value, json};

use crate::fields::set_annotation;
use crate::mapping::Mapping;
use crate::names::{Names, distinct, is_same, kind_of, name, name_of, unique_name};
use crate::secrets::{RECIPE, RECIPE_KEY};
use crate::storage::site::Site;

/// The size of a volume without `x-size`.
const DEFAULT_VOLUME_SIZE: &str = "1Gi";
/// The API's limit for the data of a ConfigMap or Secret.
pub const MAX_FILE_BYTES: u64 = 1 << 20;
/// The mode that Compose gives to configs and secrets.
pub const FILE_MODE: u32 = 0o444;
/// The key of the one file in a ConfigMap or Secret.
pub const FILE_KEY: &str = "content";

/// Where a config or secret comes from.
pub enum File {
    Object {
        is_secret: bool,
        name: String,
        mode: u32,
    },
    /// A path of the node, for content that does not fit into an object.
    HostPath(String),
}

/// A bind-mounted file or directory whose copy reaches the nodes in a Secret.
pub struct Shipped {
    pub source: Volume,
    pub sub_path: Option<String>,
}

#[derive(Default)]
pub struct Shared {
    /// Claims, ConfigMaps and Secrets.
    pub objects: Vec<Value>,
    /// The source of each volume, as a pod's volume without a name.
    pub volumes: BTreeMap<String, Volume>,
    /// The configs and secrets, by section and key.
    pub files: BTreeMap<(&'static str, String), File>,
    /// The copies of bind mounts, by their path in the project.
    pub shipped: BTreeMap<String, Shipped>,
    /// The kinds and names of objects that have to exist already.
    pub external: Vec<(&'static str, String)>,
    /// Why objects are missing: their files or variables do not exist, or cannot reach the nodes.
    pub missing: Vec<String>,
}

pub fn claim(metadata: ObjectMeta, size: Option<i64>) -> PersistentVolumeClaim {
    let size = size.map_or_else(|| DEFAULT_VOLUME_SIZE.to_owned(), |size| size.to_string());
    let requests = Some([("storage".to_owned(), Quantity(size))].into());
    let spec = PersistentVolumeClaimSpec {
        access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
        resources: Some(VolumeResourceRequirements { requests, limits: None }),
        ..Default::default()
    };
    PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
}

/// The claim for a top-level volume, with the settings of its `x-` keys.
fn named_claim(
    entry: &mut Mapping<'_>,
    names: &Names<'_>,
    name: &str,
) -> Result<PersistentVolumeClaim> {
    let mut claim = claim(names.metadata(name), entry.size("x-size")?);
    if let Some(promotion) = entry.text("x-promotion")? {
        let is_valid = matches!(promotion.as_str(), "automatic" | "manual");
        ensure!(is_valid, "{}: expected automatic or manual", entry.path("x-promotion"));
        claim.metadata.annotations.get_or_insert_default().insert(PROMOTION.into(), promotion);
    }
    let mut class = entry.text("x-storage-class")?;
    let mut stored = names.existing.own.iter().filter(|it| kind_of(it) == "PersistentVolumeClaim");
    if let Some(stored) = stored.find(|it| name_of(it) == name) {
        let stored = PersistentVolumeClaim::decode(stored)?;
        let present = claim_class_name(&stored);
        ensure!(
            class.as_ref().is_none_or(|class| class == present),
            "{}: the claim {name} has the class {present:?}, and the class of a claim cannot \
             change. Remove this key. To give the claim a standby copy, run `kontiki volume \
             convert NAMESPACE/{name}`.",
            entry.path("x-storage-class")
        );
        // If an earlier `up` set the class, keep sending it. Server-side apply would otherwise try
        // to remove it.
        let mut owned =
            stored.metadata.managed_fields.iter().flatten().filter_map(|it| it.fields_v1.as_ref());
        if owned.any(|it| it.0.pointer("/f:spec/f:storageClassName").is_some()) {
            class = Some(present.to_owned());
        }
    }
    claim.spec.get_or_insert_default().storage_class_name = class;
    Ok(claim)
}

pub fn claim_source(name: &str) -> Volume {
    let source = PersistentVolumeClaimVolumeSource { claim_name: name.to_owned(), read_only: None };
    Volume { persistent_volume_claim: Some(source), ..Default::default() }
}

pub fn host_path_source(path: &str, type_: Option<&str>) -> Volume {
    let source = HostPathVolumeSource { path: path.to_owned(), type_: type_.map(str::to_owned) };
    Volume { host_path: Some(source), ..Default::default() }
}

/// Consumes the top-level `volumes`, `configs` and `secrets`.
pub fn take(file: &mut Mapping<'_>, names: &Names<'_>) -> Result<Shared> {
    let mut shared = Shared::default();
    for (section, kind) in
        [("volumes", "PersistentVolumeClaim"), ("configs", "ConfigMap"), ("secrets", "Secret")]
    {
        let entries = file.entries(section)?;
        let defaults =
            distinct(entries.iter().map(|(key, _)| key), |key| format!("{}-{key}", names.label));
        for (key, mut entry) in entries {
            let is_external = entry.flag("external")?;
            let explicit = entry
                .text("name")?
                .filter(|it| is_external || *it != format!("{}_{key}", names.project));
            let is_taken = |name: &str| names.existing.is_of_other_project(kind, name);
            let object_name = match explicit {
                Some(explicit) => name(&explicit),
                // Avoid collisions: the volume `b-c` of project `a` and the volume `c` of project
                // `a-b` have the same default name.
                None if is_taken(&defaults[&key])
                    || names.existing.has(kind, &own_name(names, &key)) =>
                {
                    own_name(names, &key)
                }
                None => defaults[&key].clone(),
            };
            entry.skip(&["labels"]);
            if is_external {
                shared.external.push((kind, object_name.clone()));
            }
            // Projects that give a volume the same name share it.
            let is_own = !is_external && (section != "volumes" || !is_taken(&object_name));
            if section == "volumes" {
                let source = shared.volume(&mut entry, names, &object_name, is_own)?;
                shared.volumes.insert(key, source);
            } else {
                let source = shared.file(&mut entry, names, kind, object_name, is_own)?;
                shared.files.insert((section, key), source);
            }
            entry.finish();
        }
    }
    Ok(shared)
}

fn own_name(names: &Names<'_>, key: &str) -> String {
    unique_name(&format!("{}/{key}", names.label))
}

impl Shared {
    pub fn add(&mut self, object: Value) {
        if !self.objects.iter().any(|it| is_same(it, &object)) {
            self.objects.push(object);
        }
    }

    fn volume(
        &mut self,
        entry: &mut Mapping<'_>,
        names: &Names<'_>,
        name: &str,
        is_own: bool,
    ) -> Result<Volume> {
        let is_local = entry.text("driver")?.is_none_or(|driver| driver == "local");
        let options: BTreeMap<_, _> = entry.pairs("driver_opts")?.into_iter().collect();
        // Earlier versions ignored `driver_opts` and created a claim. If that claim exists, it has
        // the data.
        let has_claim = names.existing.has("PersistentVolumeClaim", name);
        if is_local
            && !has_claim
            && let Some(source) = mounted_source(&options)
        {
            entry.note(
                "driver_opts",
                "the volume is mounted by the node that runs the service, with default options",
            );
            return Ok(source);
        }
        if !is_local || !options.is_empty() {
            let key = if is_local { "driver_opts" } else { "driver" };
            entry.note(
                key,
                format!("this is ignored: the data is in the PersistentVolumeClaim {name}"),
            );
        }
        if is_own {
            self.add(json!(named_claim(entry, names, name)?));
        }
        Ok(claim_source(name))
    }

    fn file(
        &mut self,
        entry: &mut Mapping<'_>,
        names: &Names<'_>,
        kind: &str,
        name: String,
        is_own: bool,
    ) -> Result<File> {
        // On servers, a config whose content comes from variables has a recipe, and becomes a
        // Secret. Its name must differ from that of a secret with the same key.
        let recipe = entry.text(RECIPE_KEY)?;
        let (kind, name) = match kind {
            "ConfigMap" if recipe.is_some() => ("Secret", unique_name(&format!("{name}/config"))),
            _ => (kind, name),
        };
        let content = entry.text("content")?;
        let variable = entry.text("environment")?;
        let mut mode = FILE_MODE;
        let content = match (content, variable, entry.text("file")?) {
            _ if !is_own => None,
            (Some(content), ..) => Some(content.into_bytes()),
            (_, Some(variable), _) => {
                self.missing
                    .push(format!("{}: the variable {variable} is not set", entry.path_in_file));
                None
            }
            (.., Some(path)) => match fs::metadata(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    self.missing.push(format!("{}: {path} does not exist", entry.path_in_file));
                    None
                }
                Ok(found) if !found.is_file() || found.len() > MAX_FILE_BYTES => {
                    let existing = names.existing;
                    if existing.site == Site::Servers && !existing.mounts_host_path(&path) {
                        self.missing.push(format!(
                            "{}: {path} cannot be sent to the nodes, because it is not a file of \
                             at most 1 MiB. Bind a directory with `:ro`, or build the content \
                             into the image.",
                            entry.path_in_file
                        ));
                    }
                    entry.note(
                        "file",
                        format!(
                            "{path} is not a file of at most 1 MiB, so it is \
                        mounted from the node that runs the service"
                        ),
                    );
                    return Ok(File::HostPath(path));
                }
                found => {
                    // Compose mounts the file itself, with its mode. The copy belongs to root, so
                    // it has to stay readable for all.
                    mode |= found.map_or(0, |found| found.permissions().mode() & 0o777);
                    let failed = || format!("{}: cannot read {path}", entry.path_in_file);
                    Some(fs::read(&path).with_context(failed)?)
                }
            },
            _ => Some(Vec::new()),
        };
        if let Some(content) = content {
            let mut metadata = names.metadata(&name);
            if let Some(recipe) = recipe {
                set_annotation(&mut metadata, RECIPE, &recipe);
            }
            self.add(file_object(kind, metadata, content));
        }
        Ok(File::Object { is_secret: kind == "Secret", name, mode })
    }
}

/// The ConfigMap or Secret that holds one file.
fn file_object(kind: &str, metadata: ObjectMeta, content: Vec<u8>) -> Value {
    let binary = |content| Some([(FILE_KEY.to_owned(), ByteString(content))].into());
    if kind == "Secret" {
        return json!(Secret { metadata, data: binary(content), ..Default::default() });
    }
    let mut object = ConfigMap { metadata, ..Default::default() };
    match String::from_utf8(content) {
        Ok(text) => object.data = Some([(FILE_KEY.to_owned(), text)].into()),
        Err(error) => object.binary_data = binary(error.into_bytes()),
    }
    json!(object)
}

/// The source for the options of Docker's `local` driver, if they name a directory or an NFS
/// export.
fn mounted_source(options: &BTreeMap<String, String>) -> Option<Volume> {
    let device = options.get("device")?;
    let flags: Vec<&str> = options.get("o").map_or("", String::as_str).split(',').collect();
    if flags.contains(&"bind") && device.starts_with('/') {
        return Some(host_path_source(&clean_path(device), Some("Directory")));
    }
    let (host, path) = device.rsplit_once(':')?;
    let address = flags.iter().find_map(|flag| flag.strip_prefix("addr="));
    let server = address.unwrap_or(host);
    let is_nfs =
        options.get("type")?.starts_with("nfs") && !server.is_empty() && path.starts_with('/');
    let source = NFSVolumeSource {
        server: server.to_owned(),
        path: path.to_owned(),
        read_only: Some(flags.contains(&"ro")),
    };
    is_nfs.then(|| Volume { nfs: Some(source), ..Default::default() })
}
