//! Tests that run the generic code of `kontiki_scheme` and `kontiki_apimachinery` on the built-in
//! kinds, which those crates lack.

mod custom_managed_fields;
mod deletion;
mod managed_fields;
mod random_objects;
mod tables;
mod typed_decoding;
mod upstream_answers;
mod validated_fields;
