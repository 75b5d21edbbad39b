//! The protobuf messages for images, from CRI and from containerd's own API. Only the fields that
//! we use are declared. `()` stands for an empty message, and for a response that we do not read.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

pub const IMAGE_STATUS: &str = "/runtime.v1.ImageService/ImageStatus";
pub const LIST_IMAGES: &str = "/runtime.v1.ImageService/ListImages";
pub const PULL_IMAGE: &str = "/runtime.v1.ImageService/PullImage";
pub const REMOVE_IMAGE: &str = "/runtime.v1.ImageService/RemoveImage";
pub const CREATE_NAMESPACE: &str = "/containerd.services.namespaces.v1.Namespaces/Create";
pub const GET_RECORD: &str = "/containerd.services.images.v1.Images/Get";
pub const CREATE_RECORD: &str = "/containerd.services.images.v1.Images/Create";
pub const UPDATE_RECORD: &str = "/containerd.services.images.v1.Images/Update";
pub const DELETE_RECORD: &str = "/containerd.services.images.v1.Images/Delete";
pub const READ_CONTENT: &str = "/containerd.services.content.v1.Content/Read";
pub const LIST_INGESTS: &str = "/containerd.services.content.v1.Content/ListStatuses";
pub const LIST_CONTENT: &str = "/containerd.services.content.v1.Content/List";
pub const UPDATE_CONTENT: &str = "/containerd.services.content.v1.Content/Update";
pub const DELETE_CONTENT: &str = "/containerd.services.content.v1.Content/Delete";
pub const LIST_LEASES: &str = "/containerd.services.leases.v1.Leases/List";
pub const DELETE_LEASE: &str = "/containerd.services.leases.v1.Leases/Delete";
pub const APPLY_DIFF: &str = "/containerd.services.diff.v1.Diff/Apply";
pub const STAT_SNAPSHOT: &str = "/containerd.services.snapshots.v1.Snapshots/Stat";
pub const PREPARE_SNAPSHOT: &str = "/containerd.services.snapshots.v1.Snapshots/Prepare";
pub const COMMIT_SNAPSHOT: &str = "/containerd.services.snapshots.v1.Snapshots/Commit";
pub const VIEW_SNAPSHOT: &str = "/containerd.services.snapshots.v1.Snapshots/View";
pub const SNAPSHOT_MOUNTS: &str = "/containerd.services.snapshots.v1.Snapshots/Mounts";
pub const SNAPSHOT_USAGE: &str = "/containerd.services.snapshots.v1.Snapshots/Usage";
pub const LIST_SNAPSHOTS: &str = "/containerd.services.snapshots.v1.Snapshots/List";
pub const REMOVE_SNAPSHOT: &str = "/containerd.services.snapshots.v1.Snapshots/Remove";
pub const STREAM: &str = "/containerd.services.streaming.v1.Streaming/Stream";
pub const TRANSFER: &str = "/containerd.services.transfer.v1.Transfer/Transfer";

#[derive(Clone, PartialEq, Message)]
pub struct ImageSpec {
    #[prost(string, tag = "1")]
    pub image: String,
}

/// The request of `ImageStatus`, `PullImage` and `RemoveImage`; only pulls have `auth`.
#[derive(Clone, PartialEq, Message)]
pub struct ImageRequest {
    #[prost(message, optional, tag = "1")]
    pub image: Option<ImageSpec>,
    #[prost(message, optional, tag = "2")]
    pub auth: Option<AuthConfig>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AuthConfig {
    #[prost(string, tag = "1")]
    pub username: String,
    #[prost(string, tag = "2")]
    pub password: String,
    #[prost(string, tag = "4")]
    pub server_address: String,
    #[prost(string, tag = "5")]
    pub identity_token: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct CriImage {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, repeated, tag = "2")]
    pub repo_tags: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub repo_digests: Vec<String>,
    #[prost(uint64, tag = "4")]
    pub size: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ImageStatusResponse {
    #[prost(message, optional, tag = "1")]
    pub image: Option<CriImage>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListImagesResponse {
    #[prost(message, repeated, tag = "1")]
    pub images: Vec<CriImage>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Descriptor {
    #[prost(string, tag = "1")]
    pub media_type: String,
    #[prost(string, tag = "2")]
    pub digest: String,
    #[prost(int64, tag = "3")]
    pub size: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Namespace {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct CreateNamespaceRequest {
    #[prost(message, optional, tag = "1")]
    pub namespace: Option<Namespace>,
}

/// A name in containerd's image store.
#[derive(Clone, PartialEq, Message)]
pub struct Record {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: BTreeMap<String, String>,
    #[prost(message, optional, tag = "3")]
    pub target: Option<Descriptor>,
}

/// The request of `Get` and `Delete`.
#[derive(Clone, PartialEq, Message)]
pub struct RecordName {
    #[prost(string, tag = "1")]
    pub name: String,
}

/// The request of `Create` and `Update`, and the response of `Get`.
#[derive(Clone, PartialEq, Message)]
pub struct RecordMessage {
    #[prost(message, optional, tag = "1")]
    pub image: Option<Record>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReadContentRequest {
    #[prost(string, tag = "1")]
    pub digest: String,
    /// The number of bytes to read, or 0 for the whole blob.
    #[prost(int64, tag = "3")]
    pub size: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReadContentResponse {
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// Without labels, also the request of `Delete`.
#[derive(Clone, PartialEq, Message)]
pub struct ContentInfo {
    #[prost(string, tag = "1")]
    pub digest: String,
    #[prost(btree_map = "string, string", tag = "5")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListContentResponse {
    #[prost(message, repeated, tag = "1")]
    pub info: Vec<ContentInfo>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FieldMask {
    #[prost(string, repeated, tag = "1")]
    pub paths: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct UpdateContentRequest {
    #[prost(message, optional, tag = "1")]
    pub info: Option<ContentInfo>,
    #[prost(message, optional, tag = "2")]
    pub update_mask: Option<FieldMask>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Timestamp {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Lease {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub created_at: Option<Timestamp>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListLeasesResponse {
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<Lease>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DeleteLeaseRequest {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(bool, tag = "2")]
    pub sync: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ApplyRequest {
    #[prost(message, optional, tag = "1")]
    pub diff: Option<Descriptor>,
    #[prost(message, repeated, tag = "2")]
    pub mounts: Vec<Mount>,
    #[prost(bool, tag = "4")]
    pub sync_fs: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ApplyResponse {
    #[prost(message, optional, tag = "1")]
    pub applied: Option<Descriptor>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CommitSnapshotRequest {
    #[prost(string, tag = "1")]
    pub snapshotter: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub key: String,
}

/// A blob that is being written.
#[derive(Clone, PartialEq, Message)]
pub struct Ingest {
    #[prost(string, tag = "3")]
    pub reference: String,
    #[prost(int64, tag = "4")]
    pub offset: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListStatusesResponse {
    #[prost(message, repeated, tag = "1")]
    pub statuses: Vec<Ingest>,
}

/// Only `View` and `Prepare` have `parent` and `labels`.
#[derive(Clone, PartialEq, Message)]
pub struct SnapshotRequest {
    #[prost(string, tag = "1")]
    pub snapshotter: String,
    #[prost(string, tag = "2")]
    pub key: String,
    #[prost(string, tag = "3")]
    pub parent: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub labels: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Mount {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(string, tag = "2")]
    pub source: String,
    #[prost(string, repeated, tag = "4")]
    pub options: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct MountsResponse {
    #[prost(message, repeated, tag = "1")]
    pub mounts: Vec<Mount>,
}

#[derive(Clone, PartialEq, Message)]
pub struct UsageResponse {
    #[prost(int64, tag = "1")]
    pub size: i64,
    #[prost(int64, tag = "2")]
    pub inodes: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListSnapshotsRequest {
    #[prost(string, tag = "1")]
    pub snapshotter: String,
    #[prost(string, repeated, tag = "2")]
    pub filters: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SnapshotInfo {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ListSnapshotsResponse {
    #[prost(message, repeated, tag = "1")]
    pub info: Vec<SnapshotInfo>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Any {
    #[prost(string, tag = "1")]
    pub type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// Both `StreamInit` and `ImageImportStream`.
#[derive(Clone, PartialEq, Message)]
pub struct StreamId {
    #[prost(string, tag = "1")]
    pub id: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Data {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Progress {
    #[prost(string, tag = "1")]
    pub event: String,
    #[prost(string, tag = "2")]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Platform {
    #[prost(string, tag = "1")]
    pub os: String,
    #[prost(string, tag = "2")]
    pub architecture: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ImageReference {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(bool, tag = "2")]
    pub is_prefix: bool,
    #[prost(bool, tag = "3")]
    pub allow_overwrite: bool,
    #[prost(bool, tag = "4")]
    pub add_digest: bool,
    #[prost(bool, tag = "5")]
    pub skip_named_digest: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct ImageStore {
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "3")]
    pub platforms: Vec<Platform>,
    #[prost(message, repeated, tag = "6")]
    pub extra_references: Vec<ImageReference>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TransferOptions {
    #[prost(string, tag = "1")]
    pub progress_stream: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct TransferRequest {
    #[prost(message, optional, tag = "1")]
    pub source: Option<Any>,
    #[prost(message, optional, tag = "2")]
    pub destination: Option<Any>,
    #[prost(message, optional, tag = "3")]
    pub options: Option<TransferOptions>,
}

impl ImageRequest {
    pub fn new(reference: &str) -> Self {
        Self { image: Some(ImageSpec { image: reference.to_owned() }), auth: None }
    }
}

impl Any {
    /// containerd expects the bare name of the type, without a host.
    pub fn new(type_url: &str, message: &impl Message) -> Self {
        Self { type_url: type_url.to_owned(), value: message.encode_to_vec().into() }
    }
}
