//! Limits that several crates share or that depend on each other; their relations are checked at
//! compile time. A limit that concerns a single module is a constant in that module.

use std::time::Duration;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// Largest stored object, in bytes of canonical JSON (etcd's default request limit, which clients
/// know).
pub const OBJECT_BYTES: usize = 1536 * KIB;
/// Largest request body, in bytes (kube-apiserver's `MaxRequestBodyBytes`).
pub const REQUEST_BYTES: usize = 3 * MIB;
/// Headers of a request to the API. Impersonation takes one for each group, and Active Directory
/// allows a user 1,015 groups. hyper allocates 64 bytes for each possible header whenever it parses
/// an HTTP/1 request, so a higher limit would slow down all of them.
pub const REQUEST_HEADERS: usize = 2048;
/// Headers of a response from a replica, a pod or an extension. Each warning is a header. At this
/// limit, hyper's two arrays of headers still come from jemalloc's per-thread cache.
pub const RESPONSE_HEADERS: usize = 1024;
/// Bytes of the URL and the headers of such a request or response. An HTTP/1 connection also
/// buffers this much of a body.
pub const HEADER_BYTES: usize = 512 * KIB;
/// Once a log entry has this size in bytes, no further proposals are added to it.
pub const ENTRY_SOFT_BYTES: usize = MIB;
/// Largest single proposal, in bytes: a transaction of a few objects.
pub const PROPOSAL_BYTES: usize = 4 * MIB;
/// Largest gRPC message between peers and with agents, in bytes.
pub const RPC_MESSAGE_BYTES: usize = 8 * MIB;
/// Operations in one proposal.
pub const PROPOSAL_OPS: usize = 4096;
/// Proposals waiting in one lane.
pub const LANE_PROPOSALS: usize = 16 * KIB;
/// Bytes waiting in one lane.
pub const LANE_BYTES: usize = 64 * MIB;
/// Longest wait for a proposal's outcome.
pub const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for a linearizable read.
pub const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Resources with recent events for watches. If there are more, the ones without recent changes
/// lose theirs.
pub const RINGS: usize = 1024;
/// The default budget for the recent events of all resources.
pub const WATCH_HISTORY_BYTES: usize = 256 * MIB;
/// The size of the store's history of changes.
pub const CHANGE_HISTORY_BYTES: usize = 128 * MIB;
/// The lowest default of `max-watches`. A replica or gateway with more memory accepts more.
pub const WATCHES: usize = 10_000;
/// Events a watcher takes from the ring at once.
pub const WATCH_BATCH: usize = 256;
/// Once a message to a gateway contains this many bytes of events or objects, it is sent.
pub const FEED_BYTES: usize = MIB;
/// Kinds whose events a gateway keeps, counting each version. Watches of further kinds are
/// forwarded to a replica.
pub const GATEWAY_RINGS: usize = 256;
/// Connections of a gateway to one replica; each carries `STREAMS_PER_CONNECTION` requests.
pub const GATEWAY_CONNECTIONS: usize = 8;
/// Bytes that a gateway buffers in each direction of a forwarded request.
pub const GATEWAY_STREAM_BYTES: usize = 64 * KIB;
/// How long a continue token stays valid.
pub const CONTINUE_TTL: Duration = Duration::from_secs(300);
/// Nesting of JSON and YAML bodies.
pub const NESTING_DEPTH: usize = 100;
/// Operations of one JSON patch (kube-apiserver's `maxJSONPatchOperations`).
pub const PATCH_OPS: usize = 10_000;
/// Connections without a client certificate that a replica, a gateway or a port of a node's proxy
/// accepts. A replica or a gateway accepts more if its limit of watches is high.
pub const CONNECTIONS: usize = 16 * KIB;
/// Further connections that a replica or a gateway accepts from clients with a certificate: one for
/// each node, and some more.
pub const CERTIFIED_CONNECTIONS: usize = SESSIONS + TUNNELS;
/// File descriptors reserved for databases, peers and webhooks, which client connections must not
/// use up.
pub const RESERVED_FILES: usize = 2 * KIB;
/// Concurrent HTTP/2 streams of one connection.
pub const STREAMS_PER_CONNECTION: u32 = 256;
/// Flow-control window of an agent's HTTP/2 connection, in bytes. h2 also closes a connection if
/// small unread frames add up to half of this, counting each as 256 bytes. With the protocol's
/// default of 64 KiB, 128 messages that arrive while the processor is busy would be enough.
pub const CONNECTION_WINDOW_BYTES: u32 = MIB as u32;
/// Flow-control window of one HTTP/2 stream, in bytes.
pub const STREAM_WINDOW_BYTES: u32 = 512 * KIB as u32;
/// Requests that a replica serves simultaneously, not counting watches and requests that are exempt
/// from flow control.
pub const REQUESTS_IN_FLIGHT: u32 = 1024;
/// Longest wait for a TLS handshake and for request headers.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A timer that fires later than this shows that the process's tasks have a backlog.
pub const MAX_TIMER_DELAY: Duration = Duration::from_millis(500);
/// How long a TCP connection may be silent before the kernel probes the peer, and the interval of
/// these probes. HTTP/1 has no pings, so nothing else ends a quiet stream whose peer is gone.
pub const TCP_KEEP_ALIVE: Duration = Duration::from_secs(30);
/// Agent sessions on one replica.
pub const SESSIONS: usize = 120_000;
/// Messages queued for one agent.
pub const SESSION_QUEUE: usize = 256;
/// Tunnels open on one replica.
pub const TUNNELS: usize = 4096;
/// Tunnels that a single user may have.
pub const TUNNELS_PER_USER: usize = TUNNELS / 4 * 3;
/// Bytes of one chunk in a tunnel. Together with the headers of gRPC, HTTP/2 or WebSocket, a chunk
/// fills exactly four TLS records of 16 KiB. A few bytes more would need a fifth record, and an
/// additional turn of every task on the way.
pub const TUNNEL_CHUNK_BYTES: usize = 64 * KIB - 64;
/// Chunks that each party buffers in each direction of a tunnel.
pub const TUNNEL_CHUNKS: usize = 8;
/// Largest HTTP/2 frame in a tunnel: fits a whole chunk, and with its own header of 9 bytes still
/// four TLS records. The protocol's default would split a chunk into four frames, each written
/// separately.
pub const TUNNEL_FRAME_BYTES: u32 = 64 * KIB as u32 - 9;
/// Bytes of one snapshot chunk.
pub const SNAPSHOT_CHUNK_BYTES: usize = MIB;
/// Attempts of a read-modify-write inside the server before a conflict goes to the client.
pub const UPDATE_RETRIES: usize = 5;
/// The policy that makes `UPDATE_RETRIES` attempts without a delay.
pub const UPDATE_POLICY: crate::retry::Policy =
    crate::retry::Policy::attempts(UPDATE_RETRIES as u32);
/// Keys a controller's work queue holds.
pub const WORK_QUEUE_KEYS: usize = 1 << 20;
/// Pods that the scheduler binds in one proposal.
pub const BINDINGS_PER_PROPOSAL: usize = 500;
/// Bytes of log that a container keeps on a node.
pub const CONTAINER_LOG_BYTES: usize = 10 * MIB;
/// Records waiting to be written to the audit log (upstream's `--audit-log-batch-buffer-size`).
pub const AUDIT_QUEUE_ENTRIES: usize = 10_000;
/// Total bytes of the waiting audit records.
pub const AUDIT_QUEUE_BYTES: usize = 32 * MIB;
/// Largest object in an audit record. A larger one is omitted, and the record notes that.
pub const AUDIT_OBJECT_BYTES: usize = 4 * MIB;
/// Annotations of one object, in bytes (upstream `TotalAnnotationSizeLimitB`).
pub const ANNOTATION_BYTES: usize = 256 * KIB;
/// Bytes of a webhook's reply: a patch may replace a whole object.
pub const WEBHOOK_REPLY_BYTES: usize = 4 * MIB;
/// Objects that are converted together by a webhook, to evaluate a selector on the result.
pub const CONVERTED_OBJECTS: usize = 500;
/// Bytes of the discovery document of an aggregated API server.
pub const EXTENSION_DISCOVERY_BYTES: usize = 4 * MIB;
/// Idle connections to webhooks and aggregated API servers that are kept open.
pub const OUTBOUND_IDLE_CONNECTIONS: usize = 64;
/// Longest wait for a connection to an extension, its TLS handshake included.
pub const OUTBOUND_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

// A `HeaderMap` with 6,554 or more names can panic if many of their hashes collide.
const _: () = assert!(REQUEST_HEADERS < 6000 && RESPONSE_HEADERS < 6000);
const _: () = assert!(OBJECT_BYTES < WEBHOOK_REPLY_BYTES);
const _: () = assert!(OBJECT_BYTES < REQUEST_BYTES);
const _: () = assert!(REQUEST_BYTES < PROPOSAL_BYTES);
const _: () = assert!(ENTRY_SOFT_BYTES + PROPOSAL_BYTES < RPC_MESSAGE_BYTES);
const _: () = assert!(SNAPSHOT_CHUNK_BYTES < RPC_MESSAGE_BYTES);
const _: () = assert!(FEED_BYTES + 2 * OBJECT_BYTES + MIB < RPC_MESSAGE_BYTES);
const _: () = assert!(GATEWAY_STREAM_BYTES < RPC_MESSAGE_BYTES);
const _: () = assert!(TUNNEL_CHUNK_BYTES < TUNNEL_FRAME_BYTES as usize);
const _: () = assert!(BINDINGS_PER_PROPOSAL <= PROPOSAL_OPS);
const _: () = assert!(PROPOSAL_BYTES <= LANE_BYTES);
const _: () = assert!(REQUEST_BYTES < AUDIT_OBJECT_BYTES && AUDIT_OBJECT_BYTES < AUDIT_QUEUE_BYTES);
