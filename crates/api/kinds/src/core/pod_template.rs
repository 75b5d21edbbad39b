//! PodTemplate: a pod template as an object of its own (upstream `pkg/registry/core/podtemplate`).

use k8s_openapi::api::core::v1::{PodTemplate, PodTemplateSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::{ensure_object, object_mut};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind};
use serde_json::Value;

use crate::pod_spec::{defaults, print, validate as pod_validation, warnings};
use crate::validation::decode_new;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "podtemplate",
    columns: &[
        Column::NAME,
        Column::text("Containers", print::CONTAINERS.description),
        Column::text("Images", print::IMAGES.description),
        Column::text("Pod Labels", "The labels of pods created from the template."),
    ],
    has_generation: true,
    returns_deleted: true,
    hooks: Hooks {
        default: |object| defaults::template(ensure_object(object_mut(object), "template")),
        validate,
        warnings: |new, old| warnings::template(new, old, "template"),
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<PodTemplate>()
});

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(template) = decode_new::<PodTemplateSpec>(&mut errors, new, old, "/template") else {
        return errors.0;
    };
    pod_validation::template(&mut errors, &Path::root("template"), &template);
    errors.0
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let [names, images] = print::container_cells(object, "/template");
    let labels = print::labels(object.pointer("/template/metadata/labels"));
    vec![names, images, labels.into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn template_is_defaulted_and_validated() {
        let mut object = json!({"metadata": {"name": "t"}, "template": {
            "metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "c", "image": "nginx:1"}]},
        }});
        KIND.default(&mut object);
        assert_eq!(object["template"]["spec"]["restartPolicy"], "Always");
        assert_eq!(validate(&object, None), []);
        assert_eq!(KIND.row(&object, 0), ["t", "c", "nginx:1", "a=b"]);
        object["template"]["spec"]["containers"] = json!([]);
        assert_eq!(
            validate(&object, None)[0].to_string(),
            "template.spec.containers: Required value"
        );
    }
}
