//! Converts a seccomp profile from Docker's format to OCI's, in a file for containerd.
//!
//! containerd ignores the conditions of Docker's rules. It would allow a system call that the
//! profile only allows with `SYS_ADMIN` to every container.

use std::fs;
use std::path::{Path, PathBuf};

use kontiki_base::random::{Random as _, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::features::major_minor;
use super::file_error;
use super::security::{DEFAULT_CAPABILITIES, capability};
use crate::images::architecture;
use crate::{ContainerSpec, Error, Result, Seccomp};

const NATIVE_ARCHITECTURE: &str =
    if cfg!(target_arch = "aarch64") { "SCMP_ARCH_AARCH64" } else { "SCMP_ARCH_X86_64" };

/// A profile's file, which is removed on drop. containerd reads it when it creates the container.
pub(super) struct ProfileFile(PathBuf);

impl ProfileFile {
    /// `None` unless the container has a profile of its own.
    pub fn write(state_dir: &Path, spec: &ContainerSpec) -> Result<Option<Self>> {
        let Seccomp::Profile(text) = &spec.seccomp else {
            return Ok(None);
        };
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let json = convert(text, spec, major_minor(&kernel))
            .map_err(|error| Error::Refused(format!("invalid seccomp profile: {error}")))?;
        let file = Self(state_dir.join(format!("seccomp-{}.json", SystemRandom.uuid())));
        fs::create_dir_all(state_dir)
            .and_then(|()| fs::write(&file.0, json))
            .map_err(|error| file_error(&file.0, &error))?;
        Ok(Some(file))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for ProfileFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    architectures: Option<Vec<String>>,
    #[serde(skip_serializing)]
    arch_map: Option<Vec<Architecture>>,
    syscalls: Option<Vec<Rule>>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Architecture {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize, Serialize)]
struct Rule {
    #[serde(skip_serializing)]
    name: Option<String>,
    names: Option<Vec<String>>,
    /// The rule applies if all of these conditions hold.
    #[serde(skip_serializing)]
    includes: Option<Conditions>,
    /// The rule does not apply if any of these conditions holds.
    #[serde(skip_serializing)]
    excludes: Option<Conditions>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Conditions {
    caps: Option<Vec<String>>,
    arches: Option<Vec<String>>,
    min_kernel: Option<String>,
}

impl Conditions {
    /// For each condition, whether it holds.
    fn evaluate(&self, spec: &ContainerSpec, kernel: (u32, u32)) -> Vec<bool> {
        let caps = self.caps.iter().flatten().map(|name| has_capability(spec, capability(name)));
        let arches = self.arches.iter().filter(|names| !names.is_empty());
        caps.chain(arches.map(|names| names.iter().any(|name| name == architecture())))
            .chain(self.min_kernel.iter().map(|least| kernel >= major_minor(least)))
            .collect()
    }
}

fn has_capability(spec: &ContainerSpec, name: &str) -> bool {
    let lists = |names: &[String], name| names.iter().any(|it| capability(it) == name);
    let is_inherited = (DEFAULT_CAPABILITIES.contains(&name) || lists(&spec.cap_add, "ALL"))
        && !lists(&spec.cap_drop, "ALL");
    (is_inherited || lists(&spec.cap_add, name)) && !lists(&spec.cap_drop, name)
}

fn convert(text: &str, spec: &ContainerSpec, kernel: (u32, u32)) -> serde_json::Result<String> {
    let mut profile: Profile = serde_json::from_str(text.trim_start_matches('\u{feff}'))?;
    let mut architectures = profile.arch_map.take().into_iter().flatten();
    if let Some(native) = architectures.find(|it| it.architecture == NATIVE_ARCHITECTURE) {
        let names = profile.architectures.get_or_insert_default();
        names.push(native.architecture);
        names.extend(native.sub_architectures.into_iter().flatten());
    }
    profile.syscalls.get_or_insert_default().retain_mut(|rule| {
        rule.names.get_or_insert_default().extend(rule.name.take());
        let any_is = |conditions: &Option<Conditions>, result| {
            conditions.as_ref().is_some_and(|it| it.evaluate(spec, kernel).contains(&result))
        };
        !any_is(&rule.includes, false) && !any_is(&rule.excludes, true)
    });
    serde_json::to_string(&profile)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn conditions_of_rules_are_evaluated() {
        let profile = json!({
            "defaultAction": "SCMP_ACT_ERRNO",
            "archMap": [{"architecture": NATIVE_ARCHITECTURE, "subArchitectures": ["32"]}],
            "syscalls": [
                {"name": "read", "action": "SCMP_ACT_ALLOW", "includes": {}},
                {"names": ["mount"], "includes": {"caps": ["CAP_SYS_ADMIN"]}},
                {"names": ["clone"], "excludes": {"caps": ["CAP_SYS_ADMIN"]}},
                {"names": ["chroot"], "includes": {"caps": ["CAP_SYS_CHROOT"]}},
                {"names": ["foreign"], "includes": {"arches": ["s390x"]}},
                {"names": ["future"], "includes": {"minKernel": "6.10"}},
            ],
        });
        let converted = |spec: ContainerSpec| -> Value {
            serde_json::from_str(&convert(&profile.to_string(), &spec, (6, 9)).unwrap()).unwrap()
        };
        assert_eq!(
            converted(ContainerSpec::default()),
            json!({
                "defaultAction": "SCMP_ACT_ERRNO",
                "architectures": [NATIVE_ARCHITECTURE, "32"],
                "syscalls": [
                    {"names": ["read"], "action": "SCMP_ACT_ALLOW"},
                    {"names": ["clone"]},
                    {"names": ["chroot"]},
                ],
            })
        );
        let cap_add = vec!["SYS_ADMIN".into()];
        let cap_drop = vec!["ALL".into()];
        let admin = converted(ContainerSpec { cap_add, cap_drop, ..ContainerSpec::default() });
        assert_eq!(admin["syscalls"].as_array().unwrap()[1..], [json!({"names": ["mount"]})]);
    }
}
