//! Turns the claims of a verified token into a user: claim validation rules, claim mappings, and
//! user validation rules.

use std::collections::BTreeMap;

use kontiki_apimachinery::names::dns1123_subdomain;
use kontiki_cel::{Budget, Environment, Program, Type, Variables};
use serde::Deserialize;
use serde_json::{Value, json};

use super::Rejection;
use super::config::{ConfigError, invalid};
use crate::request::User;

/// The extra attribute that identifies a token in the audit log.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(super) struct ClaimRule {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct UserRule {
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ClaimMappings {
    username: ClaimOrExpression,
    groups: ClaimOrExpression,
    uid: ClaimOrExpression,
    extra: Vec<ExtraMapping>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ClaimOrExpression {
    claim: String,
    prefix: Option<String>,
    expression: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ExtraMapping {
    key: String,
    value_expression: String,
}

/// The compiled rules and mappings of one issuer.
pub(super) struct Mapping {
    /// Claims with the values that they must have.
    required: BTreeMap<String, String>,
    claim_rules: Vec<Rule>,
    username: Attribute,
    groups: Option<Attribute>,
    uid: Option<Attribute>,
    extra: BTreeMap<String, Expression>,
    user_rules: Vec<Rule>,
}

/// Where an attribute of the user comes from.
enum Attribute {
    Claim { name: String, prefix: String },
    Expression(Expression),
}

struct Rule {
    condition: Expression,
    message: String,
}

struct Expression {
    /// The expression's path in the configuration.
    field: String,
    /// The name of its only variable.
    variable: &'static str,
    program: Program,
}

impl Mapping {
    pub(super) fn compile(
        claim_rules: Vec<ClaimRule>,
        mut mappings: ClaimMappings,
        user_rules: Vec<UserRule>,
    ) -> Result<Self, ConfigError> {
        require_email_verified(&claim_rules, &mappings)?;
        if mappings.uid.prefix.is_some() {
            return Err(invalid("claimMappings.uid.prefix", "unknown field"));
        }
        if !mappings.uid.claim.is_empty() {
            mappings.uid.prefix = Some(String::new());
        }
        let username = Attribute::compile("username", mappings.username)?
            .ok_or_else(|| invalid("claimMappings.username", "claim or expression is required"))?;
        let mut mapping = Self {
            required: BTreeMap::new(),
            claim_rules: Vec::new(),
            username,
            groups: Attribute::compile("groups", mappings.groups)?,
            uid: Attribute::compile("uid", mappings.uid)?,
            extra: BTreeMap::new(),
            user_rules: Vec::new(),
        };
        for (idx, rule) in claim_rules.into_iter().enumerate() {
            mapping.add_claim_rule(&format!("claimValidationRules[{idx}]"), rule)?;
        }
        for (idx, extra) in mappings.extra.into_iter().enumerate() {
            mapping.add_extra(&format!("claimMappings.extra[{idx}]"), extra)?;
        }
        for (idx, rule) in user_rules.into_iter().enumerate() {
            let field = format!("userValidationRules[{idx}].expression");
            mapping.user_rules.push(Rule {
                condition: Expression::compile(field, "user", &rule.expression, true)?,
                message: rule.message,
            });
        }
        Ok(mapping)
    }

    fn add_claim_rule(&mut self, parent: &str, rule: ClaimRule) -> Result<(), ConfigError> {
        match (rule.claim.is_empty(), rule.expression.is_empty()) {
            (false, true) if rule.message.is_empty() => {
                if self.required.insert(rule.claim, rule.required_value).is_some() {
                    return Err(invalid(format!("{parent}.claim"), "duplicate value"));
                }
            }
            (true, false) if rule.required_value.is_empty() => {
                let field = format!("{parent}.expression");
                self.claim_rules.push(Rule {
                    condition: Expression::compile(field, "claims", &rule.expression, true)?,
                    message: rule.message,
                });
            }
            _ => {
                let detail = "expected either claim and requiredValue, or expression and message";
                return Err(invalid(parent, detail));
            }
        }
        Ok(())
    }

    fn add_extra(&mut self, parent: &str, extra: ExtraMapping) -> Result<(), ConfigError> {
        let invalid_key = |error| Err(invalid(format!("{parent}.key"), error));
        let (domain, path) = extra.key.split_once('/').unwrap_or_default();
        let is_path_char = |c: char| {
            c.is_ascii_lowercase() || c.is_ascii_digit() || "/-._~%!$&'()*+,;=:".contains(c)
        };
        let is_path = !path.is_empty() && path.chars().all(is_path_char);
        if !is_path || !dns1123_subdomain(domain).is_empty() {
            return invalid_key("must be a lowercase, domain-prefixed path, such as acme.io/foo");
        }
        let domain = format!(".{domain}");
        if domain.ends_with(".k8s.io") || domain.ends_with(".kubernetes.io") {
            return invalid_key("k8s.io, kubernetes.io and their subdomains are reserved");
        }
        let field = format!("{parent}.valueExpression");
        let value = Expression::compile(field, "claims", &extra.value_expression, false)?;
        match self.extra.insert(extra.key, value) {
            Some(_) => invalid_key("duplicate value"),
            None => Ok(()),
        }
    }

    pub(super) fn user(&self, claims: &Value) -> Result<User, Rejection> {
        for (name, value) in &self.required {
            if claims[name] != *value {
                return Err(Rejection::claim(name, "does not have the required value"));
            }
        }
        self.claim_rules.iter().try_for_each(|rule| rule.check(claims))?;
        let mut user = User { name: self.username(claims)?, ..User::default() };
        if let Some(uid) = &self.uid {
            user.uid = uid.text(claims)?;
        }
        if let Some(groups) = &self.groups {
            user.groups = groups.texts(claims)?;
        }
        for (key, expression) in &self.extra {
            let values = expression.texts(claims)?;
            if !values.is_empty() {
                user.extra.insert(key.clone(), values);
            }
        }
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            let id = vec![format!("JTI={id}")];
            user.extra.insert(CREDENTIAL_ID.to_owned(), id);
        }
        let info = json!({"username": user.name, "uid": user.uid, "groups": user.groups,
            "extra": user.extra});
        self.user_rules.iter().try_for_each(|rule| rule.check(&info))?;
        Ok(user)
    }

    fn username(&self, claims: &Value) -> Result<String, Rejection> {
        let username = self.username.text(claims)?;
        match &self.username {
            Attribute::Claim { name, .. } if claims[name] == "" => {
                Err(Rejection::claim(name, "is empty"))
            }
            Attribute::Claim { name, .. }
                if name == "email"
                    && claims.get("email_verified").is_some_and(|verified| *verified != true) =>
            {
                Err(Rejection::claim("email_verified", "is not true"))
            }
            Attribute::Expression(expression) if username.is_empty() => {
                Err(expression.rejection("the user name is empty"))
            }
            _ => Ok(username),
        }
    }
}

/// Many providers let users enter any address, so a name that comes from `claims.email` needs a
/// check of `email_verified`.
fn require_email_verified(
    rules: &[ClaimRule],
    mappings: &ClaimMappings,
) -> Result<(), ConfigError> {
    let username = &mappings.username.expression;
    let rules = rules.iter().map(|rule| &rule.expression);
    let extra = mappings.extra.iter().map(|extra| &extra.value_expression);
    let mut expressions = rules.chain(extra).chain([username]);
    if selects(username, "email") && !expressions.any(|source| selects(source, "email_verified")) {
        let message = "uses claims.email without claims.email_verified. Use \
                       claims.email_verified in this expression, in a claim validation rule, or \
                       in an extra mapping.";
        return Err(invalid("claimMappings.username.expression", message));
    }
    Ok(())
}

/// Whether the text of an expression contains `claims.NAME` or `claims.?NAME`.
fn selects(source: &str, name: &str) -> bool {
    source.split("claims").skip(1).any(|rest| {
        let field = rest.trim_start().strip_prefix('.').unwrap_or_default();
        let field = field.trim_start_matches('?').trim_start();
        field.split(|c: char| !c.is_alphanumeric() && c != '_').next() == Some(name)
    })
}

impl Attribute {
    fn compile(name: &str, given: ClaimOrExpression) -> Result<Option<Self>, ConfigError> {
        let parent = format!("claimMappings.{name}");
        let invalid_prefix = |error| Err(invalid(format!("{parent}.prefix"), error));
        let has_claim = !given.claim.is_empty();
        let has_expression = !given.expression.is_empty();
        match (has_claim, has_expression, given.prefix) {
            (true, true, _) => Err(invalid(&parent, "claim and expression are mutually exclusive")),
            (true, false, Some(prefix)) => {
                let name = given.claim;
                Ok(Some(Self::Claim { name, prefix }))
            }
            (true, false, None) => {
                invalid_prefix("required if claim is set. Use \"\" for no prefix.")
            }
            (false, _, Some(_)) => invalid_prefix("can only be set together with claim"),
            (false, true, None) => {
                let field = format!("{parent}.expression");
                let expression = Expression::compile(field, "claims", &given.expression, false)?;
                Ok(Some(Self::Expression(expression)))
            }
            (false, false, None) => Ok(None),
        }
    }

    fn text(&self, claims: &Value) -> Result<String, Rejection> {
        match self {
            Self::Claim { name, prefix } => match claims[name].as_str() {
                Some(value) => Ok(format!("{prefix}{value}")),
                None => Err(Rejection::claim(name, "is missing or not a string")),
            },
            Self::Expression(expression) => match expression.evaluate(claims)? {
                Value::String(value) => Ok(value),
                _ => Err(expression.rejection("must evaluate to a string")),
            },
        }
    }

    fn texts(&self, claims: &Value) -> Result<Vec<String>, Rejection> {
        let (name, prefix) = match self {
            Self::Claim { name, prefix } => (name, prefix),
            Self::Expression(expression) => return expression.texts(claims),
        };
        // Ignoring the reference would silently take the user's groups away.
        if claims[name].is_null() && !claims["_claim_names"][name].is_null() {
            let problem = "is a distributed claim, which is not supported";
            return Err(Rejection::claim(name, problem));
        }
        let values = strings(&claims[name])
            .ok_or_else(|| Rejection::claim(name, "is not a string or a list of strings"))?;
        Ok(values.iter().map(|value| format!("{prefix}{value}")).collect())
    }
}

impl Rule {
    fn check(&self, input: &Value) -> Result<(), Rejection> {
        match self.condition.evaluate(input)? {
            Value::Bool(true) => Ok(()),
            _ if self.message.is_empty() => Err(self.condition.rejection("is not true")),
            _ => Err(self.condition.rejection(&self.message)),
        }
    }
}

impl Expression {
    fn compile(
        field: String,
        variable: &'static str,
        source: &str,
        is_condition: bool,
    ) -> Result<Self, ConfigError> {
        if source.is_empty() {
            return Err(invalid(field, "required"));
        }
        let variable_type = match variable {
            "user" => user_type(),
            _ => Type::map(Type::String, Type::Dyn),
        };
        let environment = Environment::new().with_variable(variable, variable_type);
        let program = if is_condition {
            Program::compile_expecting(source, &environment, &[Type::Bool])
        } else {
            Program::compile(source, &environment)
        };
        Ok(Self { program: program.map_err(|error| invalid(&field, error))?, field, variable })
    }

    fn evaluate(&self, input: &Value) -> Result<Value, Rejection> {
        let variables = Variables::new().with(self.variable, kontiki_cel::Value::from_json(input));
        let mut budget = Budget::new(kontiki_cel::PER_CALL_UNITS);
        let value = self.program.evaluate(&variables, &mut budget);
        let value = value.map_err(|error| self.rejection(&error.to_string()))?;
        value.to_json().ok_or_else(|| self.rejection("evaluates to an unsupported type"))
    }

    /// The result as a list. Empty strings and `null` mean that there is no value.
    fn texts(&self, claims: &Value) -> Result<Vec<String>, Rejection> {
        let value = self.evaluate(claims)?;
        let values = strings(&value)
            .ok_or_else(|| self.rejection("must evaluate to a string or a list of strings"))?;
        let values = values.into_iter().filter(|value| !value.is_empty());
        Ok(values.map(str::to_owned).collect())
    }

    fn rejection(&self, message: &str) -> Rejection {
        Rejection::Rule { field: self.field.clone(), message: message.to_owned() }
    }
}

fn user_type() -> Type {
    let fields = [
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", Type::list(Type::String)),
        ("extra", Type::map(Type::String, Type::list(Type::String))),
    ];
    let fields = fields.map(|(name, variable_type)| (name.to_owned(), variable_type));
    Type::object("kubernetes.UserInfo", fields)
}

fn strings(value: &Value) -> Option<Vec<&str>> {
    match value {
        Value::Null => Some(Vec::new()),
        Value::String(text) => Some(vec![text]),
        Value::Array(items) => items.iter().map(Value::as_str).collect(),
        _ => None,
    }
}
