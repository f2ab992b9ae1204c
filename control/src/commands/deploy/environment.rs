//! `[environment.NAME]`, which overrides the rest of a manifest for staging or previews.

use rung_bundle::Manifest;
use rung_proto::{Code, Failure};
use toml::{Table, Value};

use crate::args::Variant;

pub struct Environment {
    overrides: Table,
    seed: Option<String>,
}

impl Environment {
    /// Removes all environments from the manifest, and completes the options from the selected one.
    pub fn take(
        table: &mut Table,
        app: &str,
        variant: &mut Variant,
    ) -> Result<Option<Self>, Failure> {
        let mut all: Table =
            table.remove("environment").and_then(|it| it.try_into().ok()).unwrap_or_default();
        let Some(name) = variant.environment.clone() else { return Ok(None) };
        let Some(Value::Table(mut overrides)) = all.remove(&name) else {
            return Err(Failure::new(
                Code::Usage,
                format!("rung.toml has no [environment.{name}]"),
            )
            .next("add that section, or check the name"));
        };
        let invalid = |key| {
            Failure::new(
                Code::InvalidManifest,
                format!("[environment.{name}] {key} must be a string"),
            )
        };
        let mut take = |key| {
            overrides
                .remove(key)
                .map(|it| it.try_into::<String>().map_err(|_| invalid(key)))
                .transpose()
        };
        let (own_name, expires, seed) = (take("name")?, take("expires")?, take("seed")?);
        variant.name.get_or_insert(own_name.unwrap_or(format!("{app}-{name}")));
        variant.expires = variant.expires.take().or(expires);
        if let Some(domain) = overrides.remove("domain").filter(|_| variant.domain.is_empty()) {
            let list = if domain.is_array() { domain } else { vec![domain].into() };
            variant.domain = list.try_into().map_err(|_| invalid("domain"))?;
        }
        Ok(Some(Self { overrides, seed }))
    }

    /// Merges tables, and replaces other values. `false` removes a table.
    pub fn apply(&self, table: &mut Table) {
        merge(table, &self.overrides);
    }

    /// Applies the sections that `--as` rewrites once more.
    pub fn reapply(&self, table: &mut Table) {
        let mut overrides = self.overrides.clone();
        overrides.retain(|key, value| ["env", "files"].contains(&key) && value.is_table());
        merge(table, &overrides);
    }

    /// Adds its services and attached stores to the choices of the command line, which take precedence.
    pub fn add_choices(&self, merged: &Manifest, variant: &mut Variant) {
        let named = |path: &str| {
            path.split('.').try_fold(&self.overrides, |table, key| table.get(key)?.as_table())
        };
        let links = merged
            .links()
            .filter(|(variable, _)| named("services").is_some_and(|it| it.contains_key(*variable)));
        variant
            .service
            .splice(0..0, links.map(|(variable, link)| format!("{variable}={}", link.app)));
        for section in merged.linked_stores().map(|it| it.section) {
            let is_chosen = variant.attach.iter().any(|it| it.starts_with(&format!("{section}=")));
            let owner = named(section).and_then(|it| it.get("of")?.as_str()).filter(|_| !is_chosen);
            variant.attach.extend(owner.map(|owner| format!("{section}={owner}")));
        }
    }

    /// Appends the seed command to the release command, so that a failure stops the deploy.
    pub fn seed(&self, table: &mut Table) {
        let Some(seed) = &self.seed else { return };
        let own = table.get("release").and_then(|it| it.get("command")?.as_str());
        let command = own.map_or(seed.clone(), |own| format!("({own}) && ({seed})"));
        merge(table, &toml::toml! { [release] command = command });
    }
}

fn merge(table: &mut Table, overrides: &Table) {
    for (key, value) in overrides {
        match (table.get_mut(key), value) {
            (Some(Value::Table(own)), Value::Table(value)) if !is_variable(own) => {
                merge(own, value)
            }
            (Some(Value::Table(own)), Value::Boolean(false)) if !is_variable(own) => {
                drop(table.remove(key))
            }
            _ => drop(table.insert(key.clone(), value.clone())),
        }
    }
}

/// The table of a variable is one value.
fn is_variable(table: &Table) -> bool {
    ["from", "random", "required", "template"]
        .iter()
        .any(|key| table.get(*key).is_some_and(|it| !it.is_table()))
}
