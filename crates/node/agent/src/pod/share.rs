//! Translates a container's requests and limits into CPU shares, quotas and OOM scores (upstream `MilliCPUToShares`,
//! `MilliCPUToQuota`, `GetContainerOOMScoreAdjust`).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::quantity;
use kontiki_apimachinery::quantity::{cpu_milli, memory_bytes};
use kontiki_runtime::Share;

use super::{PodExt as _, qos_class};
use crate::machine;
use crate::node::Node;

/// The kernel ends these last.
const GUARANTEED: i64 = -997;
/// The pause container, without which its pod cannot continue.
const PAUSE: i64 = -998;
/// From this priority on a pod is critical to its node (upstream `SystemCriticalPriority`).
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// Whether the system cannot do without a pod, as its priority says (upstream `IsCriticalPodBasedOnPriority`).
pub fn is_critical(pod: &Pod) -> bool {
    pod.spec().priority.unwrap_or(0) >= CRITICAL_PRIORITY
}

type Amounts = BTreeMap<String, Quantity>;
type Read = fn(&str) -> Result<i128, quantity::Error>;

/// What a container asks for. One that says nothing has its part of what the pod as a whole asks for beyond the others.
fn request(pod: &Pod, container: &Container, name: &str, read: Read) -> Result<i128, String> {
    let asks = |amounts: Option<&Amounts>| {
        let amount = amounts.and_then(|amounts| amounts.get(name));
        let amount = amount.map(|amount| read(&amount.0)).transpose();
        amount.map_err(|error| error.to_string())
    };
    let own = |container: &Container| {
        let resources = container.resources.as_ref();
        let request = asks(resources.and_then(|it| it.requests.as_ref()))?;
        let limit = asks(resources.and_then(|it| it.limits.as_ref()))?;
        Ok::<_, String>(request.or(limit))
    };
    if let Some(amount) = own(container)? {
        return Ok(amount);
    }
    let whole = pod.spec().resources.as_ref();
    let Some(whole) = asks(whole.and_then(|it| it.requests.as_ref()))? else {
        return Ok(0);
    };
    let (mut said, mut n_silent) = (0, 0);
    for other in &pod.spec().containers {
        match own(other)? {
            Some(amount) => said += amount,
            None => n_silent += 1,
        }
    }
    Ok((whole - said).max(0) / n_silent.max(1))
}

/// Requests become weights, limits become limits, those of the pod as a whole where a container has none; an error in words.
pub fn share(pod: &Pod, container: &Container) -> Result<Share, String> {
    let own = container.resources.as_ref();
    let own = own.and_then(|it| it.limits.as_ref());
    let whole = pod.spec().resources.as_ref();
    let whole = whole.and_then(|it| it.limits.as_ref());
    let limit = |name: &str, read: Read| {
        let limit = own.and_then(|limits| limits.get(name));
        let limit = limit.or_else(|| whole?.get(name));
        let limit = limit.map(|limit| read(&limit.0)).transpose();
        limit.map_err(|error| error.to_string())
    };
    let weight = request(pod, container, "cpu", cpu_milli)?;
    Ok(Share {
        cpu_shares: Some(((weight * 1024 / 1000) as i64).clamp(2, 262_144)),
        cpu_quota_us: limit("cpu", cpu_milli)?
            .filter(|limit| *limit > 0)
            .map(|limit| ((limit * 100_000 / 1000) as i64).max(1000)),
        memory_bytes: limit("memory", memory_bytes)?
            .map(|bytes| bytes as i64)
            .filter(|bytes| *bytes > 0),
    })
}

/// Which containers the kernel ends first when memory runs out.
pub fn oom_score(node: &Node, pod: &Pod, container: &Container) -> i64 {
    let score = match qos_class(pod) {
        _ if is_critical(pod) => GUARANTEED,
        "Guaranteed" => GUARANTEED,
        "BestEffort" => 1000,
        _ => {
            let request = request(pod, container, "memory", memory_bytes).unwrap_or(0);
            let share = request * 1000 / i128::from(node.capacity.memory_bytes.max(1));
            (1000 - share).clamp(1000 + i128::from(GUARANTEED), 999) as i64
        }
    };
    permitted(score)
}

/// The same for a pause container.
pub fn pause_oom_score() -> i64 {
    permitted(PAUSE)
}

/// Machines within others may not let anybody protect a process: 0 is what remains.
fn permitted(score: i64) -> i64 {
    if score < 0 && !machine::may_protect_processes() {
        0
    } else {
        score
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_are_weights_and_limits_are_limits() {
        let share = |resources: serde_json::Value| {
            let container = json!({"name": "c", "resources": resources});
            let container = serde_json::from_value(container).unwrap();
            let share = share(&Pod::default(), &container).unwrap();
            (share.cpu_shares, share.cpu_quota_us, share.memory_bytes)
        };
        assert_eq!(share(json!({})), (Some(2), None, None));
        let both =
            json!({"requests": {"cpu": "250m"}, "limits": {"cpu": "500m", "memory": "64Mi"}});
        assert_eq!(share(both), (Some(256), Some(50_000), Some(64 << 20)));
        let limit = json!({"limits": {"cpu": "2"}});
        assert_eq!(share(limit), (Some(2048), Some(200_000), None));
        let tiny = json!({"limits": {"cpu": "1m"}});
        assert_eq!(share(tiny), (Some(2), Some(1000), None));
    }
    #[test]
    fn what_a_pod_has_as_a_whole_is_its_silent_containers() {
        let pod = json!({"metadata": {}, "spec": {
            "resources": {"requests": {"cpu": "1"}, "limits": {"memory": "64Mi"}},
            "containers": [
                {"name": "a", "resources": {"requests": {"cpu": "500m"}, "limits": {"memory": "1Mi"}}},
                {"name": "b"}, {"name": "c"},
            ],
        }});
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let of = |idx: usize| {
            let share = share(&pod, &pod.spec().containers[idx]).unwrap();
            (share.cpu_shares, share.memory_bytes)
        };
        assert_eq!(of(0), (Some(512), Some(1 << 20)));
        assert_eq!(of(1), (Some(256), Some(64 << 20)));
    }
}
