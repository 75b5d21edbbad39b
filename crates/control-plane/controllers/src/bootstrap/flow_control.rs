//! Creates the FlowSchemas and PriorityLevelConfigurations that every cluster has, and reports in a
//! schema's status whether its priority level exists.
//!
//! Changes of these objects are reverted if their annotation asks for that. Other objects are left
//! alone.

use std::collections::BTreeMap;

use k8s_openapi::api::flowcontrol::v1::{FlowSchema, FlowSchemaCondition, FlowSchemaStatus};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::resources::{FLOW_SCHEMAS, PRIORITY_LEVEL_CONFIGURATIONS, ResourceId};
use kontiki_kinds::flow_control::bootstrap::{
    AUTO_UPDATE_ANNOTATION, EXEMPT, NamedSpec, flow_schemas, priority_levels,
};
use serde_json::{Value, json};

use crate::framework::plan::Write;
use crate::framework::prelude::*;

const DANGLING: &str = "Dangling";

pub struct FlowControl;

impl Controller for FlowControl {
    fn name(&self) -> &'static str {
        "flow-control-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![FLOW_SCHEMAS => singleton_key, PRIORITY_LEVEL_CONFIGURATIONS => singleton_key]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        for (resource, objects) in
            [(PRIORITY_LEVEL_CONFIGURATIONS, priority_levels()), (FLOW_SCHEMAS, flow_schemas())]
        {
            for object in objects {
                ensure(&mut plan, view, resource, object);
            }
        }
        for schema in view.list_decodable::<FlowSchema>(None) {
            let level = view.snapshot.find(PRIORITY_LEVEL_CONFIGURATIONS, "", level_of(&schema));
            set_dangling(&mut plan, view, &schema, level.is_none());
        }
        Ok(plan)
    }
}

fn ensure(plan: &mut Plan, view: &View<'_>, resource: &ResourceId, (name, spec): NamedSpec) {
    let Some(found) = view.snapshot.find(resource, "", name) else {
        let metadata = ObjectMeta {
            name: Some(name.into()),
            annotations: Some(BTreeMap::from([(AUTO_UPDATE_ANNOTATION.into(), "true".into())])),
            ..ObjectMeta::default()
        };
        plan.create_value(resource, json!({"metadata": metadata, "spec": spec}));
        return;
    };
    if Meta::new(&found.value()).annotation(AUTO_UPDATE_ANNOTATION) == Some("true") {
        plan.edit(&found, |value| value["spec"] = desired_spec(name, spec, value));
    }
}

/// The default spec, except that users may change the shares of the `exempt` level.
fn desired_spec(name: &str, mut spec: Value, stored: &Value) -> Value {
    let chosen = &stored["spec"]["exempt"];
    if name == EXEMPT && spec.get("exempt").is_some() && !chosen.is_null() {
        spec["exempt"] = chosen.clone();
    }
    spec
}

fn level_of(schema: &FlowSchema) -> &str {
    &schema.spec.priority_level_configuration.name
}

/// Sets the condition that says whether the schema's priority level is missing.
fn set_dangling(plan: &mut Plan, view: &View<'_>, schema: &Stored<FlowSchema>, is_dangling: bool) {
    let level = level_of(schema);
    let subject =
        format!("This FlowSchema references the PriorityLevelConfiguration object named {level:?}");
    let (status, reason, message) = if is_dangling {
        ("True", "NotFound", format!("{subject} but there is no such object"))
    } else {
        ("False", "Found", format!("{subject} and it exists"))
    };
    let mut conditions = schema.status.clone().unwrap_or_default();
    let conditions = conditions.conditions.get_or_insert_default();
    let is_ours = |condition: &FlowSchemaCondition| condition.type_ == DANGLING;
    let before = conditions.iter().find(|condition| is_ours(condition));
    let same_status = before.filter(|condition| condition.status.as_deref() == Some(status));
    let since = same_status.and_then(|condition| condition.last_transition_time.clone());
    let condition = FlowSchemaCondition {
        type_: DANGLING.into(),
        status: Some(status.into()),
        reason: Some(reason.into()),
        message: Some(message),
        last_transition_time: Some(since.unwrap_or_else(|| view.now())),
    };
    conditions.retain(|condition| !is_ours(condition));
    conditions.push(condition);
    let status = FlowSchemaStatus { conditions: Some(std::mem::take(conditions)) };
    // If this plan already edits the object, the next reconcile sets its status.
    if !plan.writes.iter().any(|write| updates(write, schema)) {
        plan.set_status(&schema.object, &status);
    }
}

fn updates(write: &Write, schema: &Stored<FlowSchema>) -> bool {
    matches!(write, Write::Update { key, .. } if *key == schema.object.key)
}
