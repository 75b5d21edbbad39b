//! Tests of the generic machinery on the built-in kinds, which the crates below this one do not know.

mod custom_managed_fields;
mod deletion;
mod managed_fields;
mod stored_form;
mod tables;
mod typed_decoding;
