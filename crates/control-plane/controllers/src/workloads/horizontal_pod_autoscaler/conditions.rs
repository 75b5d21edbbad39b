//! The conditions of an autoscaler's status.

use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscalerCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kontiki_apimachinery::time::unix_ms;

pub struct Conditions {
    pub list: Vec<HorizontalPodAutoscalerCondition>,
    pub now: Time,
}

impl Conditions {
    pub fn new(list: Vec<HorizontalPodAutoscalerCondition>, now: Time) -> Self {
        Self { list, now }
    }

    pub fn now_ms(&self) -> u64 {
        unix_ms(&self.now)
    }

    /// Sets a condition. Its transition time only changes with its status.
    pub fn set(&mut self, type_: &str, is_true: bool, reason: &str, message: impl Into<String>) {
        let status = if is_true { "True" } else { "False" };
        let index = match self.list.iter().position(|it| it.type_ == type_) {
            Some(index) => index,
            None => {
                self.list.push(HorizontalPodAutoscalerCondition {
                    type_: type_.into(),
                    ..Default::default()
                });
                self.list.len() - 1
            }
        };
        let condition = &mut self.list[index];
        if condition.status != status {
            condition.last_transition_time = Some(self.now.clone());
        }
        condition.status = status.into();
        condition.reason = Some(reason.into());
        condition.message = Some(message.into());
    }
}
