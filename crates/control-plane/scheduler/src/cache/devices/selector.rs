//! Device selectors: CEL expressions over the variable `device`, compiled once.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::{Device, DeviceAttribute, DeviceSelector};
use kontiki_apimachinery::semver::Version;
use kontiki_cel::device_selector::{DEVICE_VARIABLE, compile_selector};
use kontiki_cel::{Budget, Program, Value, Variables};

/// The reason why a selector cannot be evaluated.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Compile(String),
    #[error("CEL runtime error: {0}")]
    Runtime(String),
}

/// A compiled selector, or its compile error.
#[derive(Debug)]
pub struct Selector {
    program: Result<Program, Error>,
    /// The string literals in the expression, which include every domain that it looks up.
    literals: Vec<String>,
}

impl Selector {
    pub fn compile_all(selectors: Option<&[DeviceSelector]>) -> Vec<Self> {
        let sources = selectors.into_iter().flatten().map(|selector| {
            let cel = selector.cel.as_ref();
            cel.map(|cel| cel.expression.as_str()).unwrap_or_default()
        });
        sources.map(Self::new).collect()
    }

    fn new(source: &str) -> Self {
        let literals = source.split(['"', '\'']).skip(1).step_by(2);
        Self {
            program: compile_selector(source).map_err(|error| Error::Compile(error.to_string())),
            literals: literals.map(str::to_owned).collect(),
        }
    }

    pub fn matches(&self, driver: &str, device: &Device) -> Result<bool, Error> {
        let program = self.program.as_ref().map_err(Error::clone)?;
        let variables = Variables::new().with(DEVICE_VARIABLE, self.value(driver, device));
        let matches = program.evaluate_bool(&variables, &mut Budget::default());
        matches.map_err(|error| Error::Runtime(error.to_string()))
    }

    fn value(&self, driver: &str, device: &Device) -> Value<'static> {
        let attributes = device
            .attributes
            .iter()
            .flatten()
            .filter_map(|(name, attribute)| Some((name.as_str(), attribute_value(attribute)?)));
        let capacity = device.capacity.iter().flatten().filter_map(|(name, capacity)| {
            let quantity = capacity.value.0.parse().ok()?;
            Some((name.as_str(), Value::Quantity(quantity)))
        });
        let fields = [
            ("driver", Value::string(driver.to_owned())),
            ("allowMultipleAllocations", Value::Bool(false)),
            ("attributes", self.by_domain(driver, attributes)),
            ("capacity", self.by_domain(driver, capacity)),
        ];
        let fields = fields.map(|(name, value)| (Value::string(name), value));
        Value::map(fields.into())
    }

    /// Groups values by domain, which defaults to the driver's name. A domain without values is an
    /// empty map, not a missing key.
    fn by_domain<'a>(
        &self,
        driver: &str,
        values: impl Iterator<Item = (&'a str, Value<'static>)>,
    ) -> Value<'static> {
        let empty_domains = self.literals.iter().map(|word| (word.clone(), Vec::new()));
        let mut domains: BTreeMap<String, Vec<(Value<'static>, Value<'static>)>> =
            empty_domains.collect();
        for (name, value) in values {
            let (domain, name) = name.split_once('/').unwrap_or((driver, name));
            let domain = domains.entry(domain.to_owned()).or_default();
            domain.push((Value::string(name.to_owned()), value));
        }
        let domains =
            domains.into_iter().map(|(domain, values)| (Value::string(domain), Value::map(values)));
        Value::map(domains.collect())
    }
}

fn attribute_value(attribute: &DeviceAttribute) -> Option<Value<'static>> {
    let number = attribute.int.map(Value::Int);
    let boolean = attribute.bool.map(Value::Bool);
    let text = attribute.string.clone().map(Value::string);
    let version = attribute
        .version
        .as_deref()
        .and_then(|text| Version::parse(text).ok())
        .map(|version| Value::Semver(Arc::new(version)));
    number.or(boolean).or(text).or(version)
}
