//! The status of a claim: its allocation, its consumers, and the state of its devices.

use std::collections::BTreeSet;

use k8s_openapi::api::resource::v1::{
    AllocatedDeviceStatus, AllocationResult, DeviceAllocationConfiguration, NetworkDeviceData,
    ResourceClaimConsumerReference, ResourceClaimStatus,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::ip::validate_interface_address;
use kontiki_apimachinery::json::{Fields, child_mut, items_mut, list};
use kontiki_apimachinery::names::validate_csi_driver_name;
use kontiki_apimachinery::{conditions, names};
use serde_json::{Value, json};

use super::claim::{MAX_CONFIGS, RequestNames};
use super::config;
use super::names::{check_len, validate_pool_name};
use crate::pod_spec::placement;

const STATUS: Path<'static> = Path::root("status");
const MAX_CONSUMERS: usize = 256;
const MAX_RESULTS: usize = 32;
const MAX_CONDITIONS: usize = 8;
const MAX_DATA_BYTES: usize = 10 * 1024;
const MAX_IPS: usize = 16;
const MAX_INTERFACE_BYTES: usize = 256;
const MAX_HARDWARE_ADDRESS_BYTES: usize = 128;

/// Drops the fields of disabled features.
pub fn drop_disabled(status: &mut Fields) {
    if let Some(allocation) = child_mut(status, "allocation") {
        allocation.remove("allocationTimestamp");
        if let Some(devices) = child_mut(allocation, "devices") {
            for result in items_mut(devices, "results") {
                for field in [
                    "skipNodeOperations",
                    "bindingConditions",
                    "bindingFailureConditions",
                    "consumedCapacity",
                    "shareID",
                ] {
                    result.remove(field);
                }
            }
        }
    }
    for device in items_mut(status, "devices") {
        device.remove("shareID");
    }
}

/// Validates a status against the `old` one. `raw` is the new status as JSON.
pub fn validate(
    errors: &mut Errors,
    raw: &Value,
    status: &ResourceClaimStatus,
    old: &ResourceClaimStatus,
    is_deleting: bool,
    requests: &RequestNames<'_>,
) {
    let reserved_path = STATUS.child("reservedFor");
    let reserved = status.reserved_for.or_empty();
    validate_consumers(errors, &reserved_path, reserved);
    validate_devices(errors, raw, status);
    let is_new =
        |consumer: &ResourceClaimConsumerReference| !old.reserved_for.or_empty().contains(consumer);
    if !reserved.is_empty() && status.allocation.is_none() {
        let detail = "may not be specified when `allocated` is not set";
        errors.forbidden(reserved_path, detail);
    } else if is_deleting && reserved.iter().any(is_new) {
        let detail = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.forbidden(reserved_path, detail);
    }
    let path = STATUS.child("allocation");
    match (&old.allocation, &status.allocation) {
        (Some(old), Some(new)) => errors.immutable(path, new, old),
        (None, Some(new)) => validate_allocation(errors, &path, new, requests),
        _ => {}
    }
}

fn validate_consumers(
    errors: &mut Errors,
    path: &Path<'_>,
    consumers: &[ResourceClaimConsumerReference],
) {
    if !check_len(errors, *path, consumers.len(), MAX_CONSUMERS) {
        return;
    }
    let mut uids = BTreeSet::new();
    for (path, consumer) in path.items(consumers) {
        for (field, value) in
            [("resource", &consumer.resource), ("name", &consumer.name), ("uid", &consumer.uid)]
        {
            if value.is_empty() {
                errors.required(path.child(field), "");
            }
        }
        if !uids.insert(consumer.uid.as_str()) {
            errors.duplicate(path, consumer.uid.as_str());
        }
    }
}

fn validate_allocation(
    errors: &mut Errors,
    path: &Path<'_>,
    allocation: &AllocationResult,
    requests: &RequestNames<'_>,
) {
    let devices = allocation.devices.clone().unwrap_or_default();
    let devices_path = path.child("devices");
    let list_path = devices_path.child("results");
    let results = devices.results.or_empty();
    if check_len(errors, list_path, results.len(), MAX_RESULTS) {
        for (path, result) in list_path.items(results) {
            requests.validate(errors, path.child("request"), &result.request);
            validate_csi_driver_name(errors, path.child("driver"), &result.driver);
            validate_pool_name(errors, path.child("pool"), &result.pool);
            let device = result.device.as_str();
            errors.check(path.child("device"), device, names::dns1123_label);
        }
    }
    let list_path = devices_path.child("config");
    let configs = devices.config.or_empty();
    if check_len(errors, list_path, configs.len(), 2 * MAX_CONFIGS) {
        for (i, item) in configs.iter().enumerate() {
            validate_allocated_config(errors, &list_path.index(i), item, requests);
        }
    }
    if let Some(selector) = &allocation.node_selector {
        placement::validate_node_selector(errors, &path.child("nodeSelector"), selector);
    }
}

fn validate_allocated_config(
    errors: &mut Errors,
    path: &Path<'_>,
    value: &DeviceAllocationConfiguration,
    requests: &RequestNames<'_>,
) {
    let sources = &["FromClaim", "FromClass"];
    errors.one_of(path.child("source"), &value.source, sources);
    requests.validate_all(errors, &path.child("requests"), value.requests.or_empty());
    config::validate(errors, path, value.opaque.as_ref(), false);
}

fn validate_devices(errors: &mut Errors, raw: &Value, status: &ResourceClaimStatus) {
    let results = status
        .allocation
        .as_ref()
        .and_then(|item| item.devices.as_ref())
        .map_or(&[][..], |devices| devices.results.or_empty());
    let allocated: BTreeSet<[&str; 3]> =
        results.iter().map(|item| [item.driver.as_str(), &item.pool, &item.device]).collect();
    let list_path = STATUS.child("devices");
    let mut seen = BTreeSet::new();
    let raw = list(raw, "/devices").iter();
    for (i, (device, raw)) in status.devices.or_empty().iter().zip(raw).enumerate() {
        let path = list_path.index(i);
        let id = [device.driver.as_str(), &device.pool, &device.device];
        // Upstream prints its internal Go struct here.
        let shown = json!({"Driver": id[0], "Pool": id[1], "Device": id[2], "ShareID": ""});
        validate_device_status(errors, &path, device, raw);
        if !allocated.contains(&id) {
            let detail = "must be an allocated device in the claim";
            errors.invalid(path, shown.clone(), detail);
        }
        if !seen.insert(id) {
            errors.duplicate(path, shown);
        }
    }
}

fn validate_device_status(
    errors: &mut Errors,
    path: &Path<'_>,
    device: &AllocatedDeviceStatus,
    raw: &Value,
) {
    validate_csi_driver_name(errors, path.child("driver"), &device.driver);
    validate_pool_name(errors, path.child("pool"), &device.pool);
    let name = device.device.as_str();
    errors.check(path.child("device"), name, names::dns1123_label);
    let conditions_path = path.child("conditions");
    let condition_count = list(raw, "/conditions").len();
    if condition_count > MAX_CONDITIONS {
        errors.too_many(conditions_path, condition_count, MAX_CONDITIONS);
    }
    conditions::validate(errors, &conditions_path, raw, "/conditions");
    if let Some(data) = &device.data {
        let data = to_value(data);
        config::validate_json_object(errors, path.child("data"), &data, Some(MAX_DATA_BYTES));
    }
    if let Some(data) = &device.network_data {
        validate_network_data(errors, &path.child("networkData"), data);
    }
}

fn validate_network_data(errors: &mut Errors, path: &Path<'_>, data: &NetworkDeviceData) {
    for (field, value, max) in [
        ("interfaceName", &data.interface_name, MAX_INTERFACE_BYTES),
        ("hardwareAddress", &data.hardware_address, MAX_HARDWARE_ADDRESS_BYTES),
    ] {
        if value.or_empty().len() > max {
            errors.too_long(path.child(field), max);
        }
    }
    let list_path = path.child("ips");
    let ips = data.ips.or_empty();
    if !check_len(errors, list_path, ips.len(), MAX_IPS) {
        return;
    }
    for (i, ip) in ips.iter().enumerate() {
        errors.check(list_path.index(i), ip, validate_interface_address);
        if ips[..i].contains(ip) {
            errors.duplicate(list_path.index(i), ip.as_str());
        }
    }
}
