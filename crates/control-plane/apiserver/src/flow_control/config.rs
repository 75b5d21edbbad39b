//! FlowSchemas and PriorityLevelConfigurations in parsed form.

use std::sync::Arc;

use k8s_openapi::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaSpec, PriorityLevelConfiguration, PriorityLevelConfigurationSpec,
};
use kontiki_apimachinery::request_info::RequestInfo;
use kontiki_base::metrics::{FAMILIES, Family, Histogram, Metric};
use kontiki_base::resources;
use kontiki_kinds::flow_control::bootstrap::classify::{Schema, sort};
use kontiki_kinds::flow_control::bootstrap::{
    flow_schemas, mandatory_flow_schema, mandatory_priority_level, priority_levels,
};
use kontiki_state::Snapshot;

use super::levels::{self, Levels, LimitResponse};
use super::queues::QueuingConfig;
use super::{Classification, Waiter};

/// All FlowSchemas, in matching order.
#[derive(Default)]
pub(super) struct Config {
    flows: Vec<Flow>,
    /// The gauges of the levels' limits, which are only exported while they are referenced.
    _levels: Vec<Arc<Metric>>,
}

/// A schema and its level.
pub(super) struct Flow {
    pub(super) schema: Schema,
    pub(super) classification: Classification,
    pub(super) level_idx: usize,
    pub(super) limit: LimitResponse,
    pub(super) dispatched: Arc<Metric>,
    pub(super) executing: Arc<Metric>,
    pub(super) seats: Arc<Metric>,
    pub(super) inqueue: Arc<Metric>,
    /// Waiting times of rejected requests, and of executed ones.
    pub(super) waits: [Arc<Histogram>; 2],
}

impl Flow {
    /// The counter of requests that were rejected for `reason`.
    pub(super) fn rejected(&self, reason: &str) -> Arc<Metric> {
        let labels = [&*self.schema.level, &*self.schema.name, reason];
        FAMILIES.flow_rejected.with_labels(&labels)
    }
}

/// A stored PriorityLevelConfiguration.
struct StoredLevel {
    name: String,
    uid: String,
    spec: PriorityLevelConfigurationSpec,
}

impl Config {
    /// Reads the stored configuration, and redistributes the seats of `levels`.
    pub(super) fn load(snapshot: &Snapshot, levels: &mut Levels<Waiter>) -> Self {
        let stored = stored_levels(snapshot);
        let configs: Vec<levels::Config> = stored.iter().map(config_of).collect();
        let limits: Vec<LimitResponse> = configs.iter().map(|config| config.limit).collect();
        let indexes = levels.configure(configs);
        let mut schemas = schemas(snapshot);
        sort(&mut schemas);
        let flows = schemas.into_iter().filter_map(|schema| {
            // As upstream, a schema whose priority level does not exist is ignored.
            let idx = stored.iter().position(|level| level.name == schema.level)?;
            Some(flow(schema, &stored[idx], indexes[idx], limits[idx]))
        });
        let flows = flows.collect();
        let gauges = levels.iter().flat_map(|level| {
            let name = [&*level.config.name];
            let gauge = |family: &Family<Metric>, seats: u32| {
                let gauge = family.with_labels(&name);
                gauge.set(u64::from(seats));
                gauge
            };
            [
                gauge(&FAMILIES.flow_nominal, level.nominal),
                gauge(&FAMILIES.flow_lower, level.lower),
                gauge(&FAMILIES.flow_upper, level.upper),
            ]
        });
        let gauges = gauges.collect();
        for family in [&FAMILIES.flow_nominal, &FAMILIES.flow_lower, &FAMILIES.flow_upper] {
            family.remove_unused();
        }
        Self { flows, _levels: gauges }
    }

    /// The first flow whose schema matches the request.
    pub(super) fn flow_of(&self, request: &RequestInfo<'_>) -> Option<&Flow> {
        let mut flows = self.flows.iter();
        let matching = flows.clone().find(|flow| flow.schema.matches(request));
        // The catch-all schema is not necessarily the last one.
        matching.or_else(|| flows.find(|flow| flow.schema.name == "catch-all"))
    }
}

fn flow(schema: Schema, level: &StoredLevel, level_idx: usize, limit: LimitResponse) -> Flow {
    let labels = [&*level.name, &*schema.name];
    Flow {
        classification: Classification {
            schema_uid: schema.uid.as_str().into(),
            level_uid: level.uid.as_str().into(),
        },
        level_idx,
        limit,
        dispatched: FAMILIES.flow_dispatched.with_labels(&labels),
        executing: FAMILIES.flow_executing.with_labels(&labels),
        seats: FAMILIES.flow_seats.with_labels(&labels[..1]),
        inqueue: FAMILIES.flow_inqueue.with_labels(&labels),
        waits: ["false", "true"]
            .map(|execute| FAMILIES.flow_wait.with_labels(&[labels[0], labels[1], execute])),
        schema,
    }
}

/// The stored FlowSchemas, and the mandatory ones even before they are stored.
fn schemas(snapshot: &Snapshot) -> Vec<Schema> {
    let objects = snapshot.list(resources::FLOW_SCHEMAS, None, None);
    let mut schemas: Vec<Schema> = objects
        .filter_map(|object| {
            let schema = ok_or_warn(object.typed::<FlowSchema>())?;
            let spec = schema.spec.clone();
            Some(Schema::new(&object.key.name, &object.header.uid, spec))
        })
        .collect();
    for (name, _) in flow_schemas() {
        let is_known = schemas.iter().any(|schema| schema.name == name);
        if !is_known
            && let Some(spec) = mandatory_flow_schema(name)
            && let Some(spec) = ok_or_warn(kontiki_base::json::from_value::<FlowSchemaSpec>(&spec))
        {
            schemas.push(Schema::new(name, "", spec));
        }
    }
    schemas
}

fn stored_levels(snapshot: &Snapshot) -> Vec<StoredLevel> {
    let objects = snapshot.list(resources::PRIORITY_LEVEL_CONFIGURATIONS, None, None);
    let mut levels: Vec<StoredLevel> = objects
        .filter_map(|object| {
            let level = ok_or_warn(object.typed::<PriorityLevelConfiguration>())?;
            Some(StoredLevel {
                name: object.key.name.to_string(),
                uid: object.header.uid.to_string(),
                spec: level.spec.clone(),
            })
        })
        .collect();
    for (name, _) in priority_levels() {
        let is_known = levels.iter().any(|level| level.name == name);
        if !is_known
            && let Some(spec) = mandatory_priority_level(name)
            && let Some(spec) = ok_or_warn(kontiki_base::json::from_value(&spec))
        {
            levels.push(StoredLevel { name: name.to_owned(), uid: String::new(), spec });
        }
    }
    levels
}

fn ok_or_warn<T>(read: Result<T, impl std::fmt::Display>) -> Option<T> {
    read.inspect_err(|error| tracing::warn!(%error, "ignoring a FlowSchema or priority level that cannot be decoded"))
        .ok()
}

fn config_of(level: &StoredLevel) -> levels::Config {
    let name: Arc<str> = level.name.as_str().into();
    let positive = |number: Option<i32>| u32::try_from(number.unwrap_or_default()).unwrap_or(0);
    if level.spec.type_ == "Exempt" {
        let exempt = level.spec.exempt.clone().unwrap_or_default();
        return levels::Config {
            name,
            shares: positive(exempt.nominal_concurrency_shares),
            lendable_percent: positive(exempt.lendable_percent),
            borrowing_limit_percent: None,
            limit: LimitResponse::Exempt,
        };
    }
    let limited = level.spec.limited.clone().unwrap_or_default();
    let response = limited.limit_response;
    let limit = match response.queuing {
        Some(queuing) if response.type_ == "Queue" => LimitResponse::Queue(QueuingConfig {
            n_queues: positive(Some(queuing.queues.unwrap_or(64))) as usize,
            hand_size: positive(Some(queuing.hand_size.unwrap_or(8))) as usize,
            max_length: positive(Some(queuing.queue_length_limit.unwrap_or(50))) as usize,
        }),
        _ => LimitResponse::Reject,
    };
    levels::Config {
        name,
        shares: positive(Some(limited.nominal_concurrency_shares.unwrap_or(30))),
        lendable_percent: positive(limited.lendable_percent),
        borrowing_limit_percent: limited
            .borrowing_limit_percent
            .map(|percent| positive(Some(percent))),
        limit,
    }
}
