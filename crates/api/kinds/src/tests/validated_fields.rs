//! Tests that the `validated_fields` of each kind cover everything that its validation reads.

use kontiki_apimachinery::json::find;
use kontiki_base::random::SeededRandom;
use kontiki_scheme::kind::Kind;
use serde_json::Value;

use super::random_objects::random_object;
use crate::built_in::KINDS;
use crate::testing::with;

#[test]
fn update_of_other_fields_has_the_errors_of_the_stored_object() {
    let random = SeededRandom::new(1);
    let mut n_errors = 0;
    for kind in KINDS {
        let Kind::BuiltIn(built_in) = kind else { panic!("{kind:?}") };
        if built_in.validated_fields.is_empty() {
            continue;
        }
        let validate = built_in.hooks.validate;
        for _ in 0..50 {
            let mut old = random_object(kind, &random);
            let mut new = random_object(kind, &random);
            for pointer in built_in.validated_fields {
                let value = find(&old, pointer).cloned().unwrap_or(Value::Null);
                old = with(&old, pointer, &value);
                new = with(&new, pointer, &value);
            }
            let existing = validate(&old, Some(&old));
            assert_eq!(validate(&new, Some(&old)), existing, "{kind:?}: {old} and {new}");
            n_errors += existing.len();
        }
    }
    assert!(n_errors > 0);
}
