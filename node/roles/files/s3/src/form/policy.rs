//! The policy of a form upload.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use jiff::Timestamp;
use serde_json::Value;

use super::Fields;
use crate::error::{Code, Result};
use crate::request::decimal;

pub struct Policy {
    expiration: Timestamp,
    rules: Vec<Rule>,
    /// The allowed sizes of the file.
    pub sizes: RangeInclusive<u64>,
}

struct Rule {
    /// In lower case.
    field: String,
    value: String,
    is_prefix: bool,
}

impl Policy {
    pub fn parse(base64: &str) -> Result<Self> {
        let json = BASE64_STANDARD.decode(base64).ok();
        json.and_then(|json| Self::from_json(&json)).ok_or(Code::InvalidPolicyDocument.because(
            "the policy must be JSON in base64, with an expiration and a list of valid conditions",
        ))
    }

    pub fn from_json(json: &[u8]) -> Option<Self> {
        let json: Value = serde_json::from_slice(json).ok()?;
        let expiration = json.get("expiration")?.as_str()?.parse().ok()?;
        let mut policy = Self { expiration, rules: Vec::new(), sizes: 0..=u64::MAX };
        for condition in json.get("conditions")?.as_array()? {
            match condition {
                Value::Object(pairs) => {
                    pairs.iter().try_for_each(|(field, value)| policy.add(field, value, false))?;
                }
                _ => policy.add_list(condition.as_array()?)?,
            }
        }
        Some(policy)
    }

    fn add_list(&mut self, condition: &[Value]) -> Option<()> {
        let [operator, first, second] = condition else { return None };
        let field = || first.as_str()?.strip_prefix('$');
        match operator.as_str()?.to_ascii_lowercase().as_str() {
            "eq" => self.add(field()?, second, false),
            "starts-with" => self.add(field()?, second, true),
            "content-length-range" => {
                let number = |value: &Value| value.as_u64().or_else(|| decimal(value.as_str()?));
                let (min, max) = (number(first)?, number(second)?);
                self.sizes = min.max(*self.sizes.start())..=max.min(*self.sizes.end());
                Some(())
            }
            _ => None,
        }
    }

    fn add(&mut self, field: &str, value: &Value, is_prefix: bool) -> Option<()> {
        let value = match value {
            Value::Number(number) => number.to_string(),
            _ => value.as_str()?.to_owned(),
        };
        self.rules.push(Rule { field: field.to_ascii_lowercase(), value, is_prefix });
        Some(())
    }

    /// Every condition must hold, and every field must have a condition.
    pub fn check(&self, fields: &Fields, bucket: &str, now: Timestamp) -> Result<()> {
        let denied = |reason: String| {
            Err(Code::AccessDenied.because(format!("Invalid according to Policy: {reason}")))
        };
        if now > self.expiration {
            return denied("Policy expired".to_owned());
        }
        let value_of = |field: &str| match field {
            "bucket" => bucket,
            _ => fields.get(field).map_or("", String::as_str),
        };
        if let Some(rule) = self.rules.iter().find(|rule| !rule.accepts(value_of(&rule.field))) {
            let relation = if rule.is_prefix { "start with" } else { "be" };
            return denied(format!("{} must {relation} {:?}", rule.field, rule.value));
        }
        let is_allowed = |name: &str| {
            matches!(name, "policy" | "x-amz-signature" | "bucket")
                || name.starts_with("x-ignore-")
                || self.rules.iter().any(|rule| rule.field == name)
        };
        match fields.keys().find(|name| !is_allowed(name)) {
            Some(name) => denied(format!("no condition allows the field {name}")),
            None => Ok(()),
        }
    }
}

impl Rule {
    fn accepts(&self, value: &str) -> bool {
        match (self.is_prefix, self.field.as_str()) {
            (false, _) => value == self.value,
            // Browsers use the last of several types, so `image/png,text/html` is not an image.
            (true, "content-type") => value.split(',').all(|it| it.trim().starts_with(&self.value)),
            (true, _) => value.starts_with(&self.value),
        }
    }
}
