//! Kubernetes' library of named formats: `format.dns1123Label().validate('x')`.

use super::overload::{
    CallContext, Implementation, Overload, charge_read, global, member, no_such_overload,
};
use crate::formats::FORMATS;
use crate::value::{EvalResult, Value};

pub(super) fn table() -> Vec<Overload> {
    // Function pointers have no captured variables, so there is an entry for each format.
    let runs: [(&'static str, Implementation); 13] = [
        ("format.dns1123Label", |_, _| Ok(Value::Format(&FORMATS[0]))),
        ("format.dns1123Subdomain", |_, _| Ok(Value::Format(&FORMATS[1]))),
        ("format.dns1035Label", |_, _| Ok(Value::Format(&FORMATS[2]))),
        ("format.qualifiedName", |_, _| Ok(Value::Format(&FORMATS[3]))),
        ("format.dns1123LabelPrefix", |_, _| Ok(Value::Format(&FORMATS[4]))),
        ("format.dns1123SubdomainPrefix", |_, _| Ok(Value::Format(&FORMATS[5]))),
        ("format.dns1035LabelPrefix", |_, _| Ok(Value::Format(&FORMATS[6]))),
        ("format.labelValue", |_, _| Ok(Value::Format(&FORMATS[7]))),
        ("format.uri", |_, _| Ok(Value::Format(&FORMATS[8]))),
        ("format.uuid", |_, _| Ok(Value::Format(&FORMATS[9]))),
        ("format.byte", |_, _| Ok(Value::Format(&FORMATS[10]))),
        ("format.date", |_, _| Ok(Value::Format(&FORMATS[11]))),
        ("format.datetime", |_, _| Ok(Value::Format(&FORMATS[12]))),
    ];
    let mut table: Vec<Overload> =
        runs.into_iter().map(|(name, run)| global(name, "", "format", run)).collect();
    table.push(global("format.named", "string", "optional(format)", named));
    table.push(member("validate", "format, string", "optional(list(string))", validate));
    table
}

fn named<'a>(args: &[Value<'a>], _: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::String(name)] = args else {
        return no_such_overload();
    };
    let found = FORMATS.iter().find(|format| format.name == name.as_str());
    Ok(Value::optional(found.map(Value::Format)))
}

/// Returns the error messages, or `optional.none()` if the string is valid.
fn validate<'a>(args: &[Value<'a>], context: &mut CallContext<'_>) -> EvalResult<'a> {
    let [Value::Format(format), Value::String(text)] = args else {
        return no_such_overload();
    };
    charge_read(context, text)?;
    let messages = (format.check)(text);
    if messages.is_empty() {
        return Ok(Value::Optional(None));
    }
    let messages = messages.into_iter().map(Value::string);
    Ok(Value::some(Value::list(messages.collect())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_format_has_its_function() {
        for (format, overload) in FORMATS.iter().zip(table()) {
            assert_eq!(format!("format.{}", format.name), overload.name);
        }
    }
}
