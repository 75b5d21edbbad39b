//! `kubernetes.io/enforce-mountable-secrets`: restricts the pods of an account to the secrets that
//! it lists.

use std::collections::BTreeSet;

use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::meta::Meta;
use serde_json::Value;

const ENFORCE: &str = "kubernetes.io/enforce-mountable-secrets";

/// The secrets that an enforcing account allows.
struct AllowedSecrets<'a> {
    account: &'a str,
    mountable: BTreeSet<&'a str>,
    pull: BTreeSet<&'a str>,
}

/// Checks the secrets that a new pod refers to. Accounts without the annotation allow all.
pub(super) fn check_pod(account: &Value, pod: &Value) -> Result<(), String> {
    let Some(limits) = AllowedSecrets::from_account(account) else {
        return Ok(());
    };
    let spec = &pod["spec"];
    items(&spec["volumes"]).iter().try_for_each(|volume| limits.volume(volume))?;
    limits.containers("init container", &spec["initContainers"])?;
    limits.containers("container", &spec["containers"])?;
    limits.pull_secrets(&spec["imagePullSecrets"])
}

/// Like `check_pod`, for ephemeral containers.
pub(super) fn check_ephemeral_containers(account: &Value, pod: &Value) -> Result<(), String> {
    let Some(limits) = AllowedSecrets::from_account(account) else {
        return Ok(());
    };
    let containers = &pod["spec"]["ephemeralContainers"];
    limits.containers("ephemeral container", containers)
}

impl<'a> AllowedSecrets<'a> {
    fn from_account(account: &'a Value) -> Option<Self> {
        let meta = Meta::new(account);
        let enforces = meta.annotation(ENFORCE).is_some_and(is_true);
        enforces.then(|| Self {
            account: meta.name(),
            mountable: names(&account["secrets"]),
            pull: names(&account["imagePullSecrets"]),
        })
    }

    fn volume(&self, volume: &Value) -> Result<(), String> {
        let source = &volume["secret"];
        if !source.is_object() {
            return Ok(());
        }
        let secret = text(&source["secretName"]);
        self.allow(secret, || format!("volume with secret.secretName=\"{secret}\""))
    }

    fn containers(&self, container_kind: &str, containers: &Value) -> Result<(), String> {
        for container in items(containers) {
            let container_name = text(&container["name"]);
            for variable in items(&container["env"]) {
                let reference = &variable["valueFrom"]["secretKeyRef"];
                self.reference(reference, || {
                    let variable = text(&variable["name"]);
                    format!("{container_kind} {container_name} with envVar {variable}")
                })?;
            }
            for from in items(&container["envFrom"]) {
                self.reference(&from["secretRef"], || {
                    format!("{container_kind} {container_name} with envFrom")
                })?;
            }
        }
        Ok(())
    }

    fn reference(&self, reference: &Value, describe: impl Fn() -> String) -> Result<(), String> {
        if !reference.is_object() {
            return Ok(());
        }
        let secret = text(&reference["name"]);
        self.allow(secret, || format!("{} referencing secret.secretName=\"{secret}\"", describe()))
    }

    fn allow(&self, secret: &str, describe: impl Fn() -> String) -> Result<(), String> {
        if self.mountable.contains(secret) {
            return Ok(());
        }
        Err(format!(
            "{} is not allowed because service account {} does not reference that secret",
            describe(),
            self.account
        ))
    }

    fn pull_secrets(&self, secrets: &Value) -> Result<(), String> {
        let names = items(secrets).iter().map(|secret| text(&secret["name"]));
        match names.enumerate().find(|(_, name)| !self.pull.contains(name)) {
            None => Ok(()),
            Some((idx, name)) => Err(format!(
                "imagePullSecrets[{idx}].name=\"{name}\" is not allowed because service account {} does not reference \
                 that imagePullSecret",
                self.account
            )),
        }
    }
}

fn names(list: &Value) -> BTreeSet<&str> {
    items(list).iter().map(|item| text(&item["name"])).collect()
}

/// Go's `strconv.ParseBool`.
fn is_true(text: &str) -> bool {
    matches!(text, "1" | "t" | "T" | "true" | "TRUE" | "True")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn account(enforce: &str) -> Value {
        json!({
            "metadata": {"name": "robot", "annotations": {ENFORCE: enforce}},
            "secrets": [{"name": "mine"}],
            "imagePullSecrets": [{"name": "pull"}],
        })
    }

    #[test]
    fn unlisted_secrets_are_rejected_with_their_location() {
        let env = |name: &str| {
            json!([{"name": "c", "env": [
                {"name": "V", "valueFrom": {"secretKeyRef": {"name": name, "key": "k"}}}]}])
        };
        let env_from =
            |name: &str| json!([{"name": "c", "envFrom": [{"secretRef": {"name": name}}]}]);
        let not = "is not allowed because service account robot does not reference that";
        for (spec, message) in [
            (json!({"containers": env("mine")}), String::new()),
            (
                json!({"volumes": [{"secret": {"secretName": "other"}}]}),
                format!("volume with secret.secretName=\"other\" {not} secret"),
            ),
            (
                json!({"containers": env("other")}),
                format!(
                    "container c with envVar V referencing secret.secretName=\"other\" {not} secret"
                ),
            ),
            (
                json!({"initContainers": env_from("other")}),
                format!(
                    "init container c with envFrom referencing secret.secretName=\"other\" {not} secret"
                ),
            ),
            (
                json!({"imagePullSecrets": [{"name": "pull"}, {"name": "mine"}]}),
                format!("imagePullSecrets[1].name=\"mine\" {not} imagePullSecret"),
            ),
        ] {
            let pod = json!({"spec": spec});
            let refused = check_pod(&account("true"), &pod).err().unwrap_or_default();
            assert_eq!(refused, message);
            assert_eq!(check_pod(&account("no"), &pod), Ok(()));
        }
        let pod = json!({"spec": {"ephemeralContainers": env("other")}});
        assert!(check_pod(&account("1"), &pod).is_ok());
        let refused = check_ephemeral_containers(&account("1"), &pod).unwrap_err();
        assert!(refused.starts_with("ephemeral container c with envVar V"));
    }
}
