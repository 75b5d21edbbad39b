//! JSON patches whose operations build on each other, on a small stack. Mutating the text of a
//! patch does not find these: each operation is harmless, and only hundreds of them together nest
//! or multiply a value.

use std::cell::Cell;

use kontiki_apimachinery::size::Size;
use kontiki_apiserver::testing::{self, admin};
use kontiki_apiserver::{ApiServer, Body, PatchType, Target, WriteOptions};
use kontiki_base::limits::{NESTING_DEPTH, OBJECT_BYTES, PATCH_OPS};
use kontiki_base::resources::ResourceId;
use serde_json::{Value, json};

use crate::driver::{fuzz, on_small_stack, steps};

const ROUNDS: u64 = 150;
const X: &str = "/spec/x";
const Y: &str = "/spec/y";

fn nested(depth: usize) -> Value {
    (0..depth).fold(json!(1), |value, _| json!({"a": value}))
}

/// Operations that can follow any others, except for the last kind, whose paths are often missing.
fn operations(kind: u8, argument: u8) -> Vec<Value> {
    let add = |path: &str, value: Value| json!({"op": "add", "path": path, "value": value});
    let take = |op: &str, from: &str, path: &str| json!({"op": op, "from": from, "path": path});
    let depth = usize::from(argument % 60);
    let deep_path = format!("{Y}{}", "/a".repeat(depth));
    let wrapped = |around: Value, mut inside: Vec<Value>| {
        inside.insert(0, add(Y, around));
        inside.push(take("move", Y, X));
        inside
    };
    match kind % 8 {
        0 => wrapped(nested(depth), vec![take("move", X, &deep_path)]),
        1 => wrapped(nested(depth), vec![take("copy", X, &deep_path)]),
        2 => wrapped(json!([]), vec![take("move", X, "/spec/y/0")]),
        3 => wrapped(json!([]), vec![take("copy", X, "/spec/y/-"); 2]),
        4 => vec![json!({"op": "replace", "path": X, "value": nested(depth)})],
        5 => vec![add("/spec/list/0", json!(argument))],
        6 => vec![take("move", "/spec/list/0", "/spec/list/-")],
        _ => {
            let paths = ["", "/spec", X, "/spec/x/a", "/spec/list/0", "/metadata/labels"];
            let path = |idx: u8| paths[usize::from(idx) % paths.len()];
            let op = ["move", "copy", "remove"][usize::from(argument) % 3];
            vec![take(op, path(argument / 3), path(argument / 18))]
        }
    }
}

/// A custom object whose spec may hold anything, so that the result of a patch goes through all
/// steps of a write.
async fn object(server: &ApiServer) -> Target {
    let spec = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let definition = json!({
        "metadata": {"name": "things.example.com"},
        "spec": {
            "group": "example.com",
            "scope": "Namespaced",
            "names": {"plural": "things", "kind": "Thing"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {
                "openAPIV3Schema": {"type": "object", "properties": {"spec": spec}},
            }}],
        },
    });
    testing::define(server, definition).await;
    let kinds = server.kinds();
    let things = Target::collection(
        kinds.by_resource(&ResourceId::new("things.example.com")).unwrap(),
        "default",
    );
    let thing = json!({"metadata": {"name": "a"}, "spec": {"x": "text".repeat(256), "list": [0]}});
    let context = admin();
    let options = WriteOptions::default();
    let created = server.create(&context, &things, thing.into(), &options);
    created.await.unwrap();
    Target { name: "a".into(), ..things }
}

#[test]
fn patch_sequences_stay_within_the_limits() {
    on_small_stack(|runtime| {
        let server = runtime.block_on(testing::server());
        let target = runtime.block_on(object(&server));
        let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
        let context = admin();
        let deepest = Cell::new(0);
        fuzz("patch-sequence", ROUNDS, |input| {
            let patch: Value = steps(input)
                .flat_map(|(kind, argument)| operations(kind, argument))
                .take(PATCH_OPS / 4)
                .collect();
            let patched =
                server.patch(&context, &target, PatchType::Json, Body::from(patch), &options);
            let object = match runtime.block_on(patched) {
                Ok(written) => written.object.value(),
                Err(status) if status.http_code() < 500 => return Ok(()),
                Err(status) => return Err(status.message),
            };
            let depth = Size::measure(&object["spec"]).depth + 1;
            deepest.set(deepest.get().max(depth));
            if !object.is_object() || depth > NESTING_DEPTH {
                return Err(format!("the result is unreadable, or {depth} levels deep"));
            }
            let bytes = Size::measure(&object["spec"]).bytes;
            if bytes > OBJECT_BYTES {
                return Err(format!("the result has {bytes} bytes"));
            }
            Ok(())
        });
        if std::env::var_os("KONTIKI_FUZZ_INPUT").is_none() {
            assert_eq!(deepest.get(), NESTING_DEPTH, "the corpus must reach the limit");
        }
    });
}
