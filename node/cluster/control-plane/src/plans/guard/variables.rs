//! Finds the variables that the services of a Compose project would lose.
//!
//! An *input* is a variable or an optional file that the Compose files read. Interpolation turns
//! inputs into the variables of services, which may have other names.

use std::collections::BTreeSet;

use rung_api::DataGuard;
use rung_bundle::Manifest;
use rung_bundle::manifest::project::{Execution, Project, is_secret_name, secret_in};

use crate::plans::Executions;

/// Sets of names.
#[derive(Default)]
pub struct Losses<'a> {
    /// Inputs that the last deploy supplied, without which a running service loses a secret.
    pub secrets: BTreeSet<&'a str>,
    /// Other inputs and variables that had a value.
    pub others: BTreeSet<&'a str>,
    /// Unset inputs of a value that changes. It is unknown whether the last deploy had them.
    pub uncertain: BTreeSet<&'a str>,
}

/// A value of a running service that the deploy replaces.
struct Difference<'a> {
    service: &'a str,
    /// Empty for all other settings, whose values are omitted.
    variable: &'a str,
    before: &'a str,
    after: &'a str,
}

impl Difference<'_> {
    fn replaces_secret(&self) -> bool {
        let [before, after] = [self.before, self.after].map(|it| secret_in(self.variable, it));
        before.is_some() && before != after
    }
}

pub fn losses<'a>(
    old: &'a Manifest,
    new: &'a Manifest,
    executions: &'a Executions,
    guard: &DataGuard,
) -> Losses<'a> {
    let mut losses = Losses::default();
    let (Some(before), Some(after)) = (&old.project, &new.project) else { return losses };
    let differences = differences(before, after, executions);
    let inputs = |of: &'a Manifest| of.declared().into_iter().flat_map(|it| &it.inputs);
    for (name, _) in inputs(new).filter(|(_, is_supplied)| !**is_supplied) {
        let readers = guard.readers.get(name);
        let caused = Vec::from_iter(differences.iter().filter(|it| {
            readers.is_none_or(|all| all.contains(&(it.service.into(), it.variable.into())))
        }));
        let loses_secret = caused
            .iter()
            .any(|it| it.replaces_secret() || it.variable != name.as_str() && is_secret_name(name));
        let own = caused.iter().find(|it| it.variable == name.as_str());
        let list = match old.declared().map(|it| it.inputs.get(name).copied()) {
            Some(Some(true)) if loses_secret => &mut losses.secrets,
            Some(Some(true)) if readers.is_none_or(|it| !it.is_empty()) => &mut losses.others,
            // A release from before format 20 shows only the variables of its containers.
            None if own.is_some_and(|it| it.replaces_secret()) => &mut losses.secrets,
            None | Some(None) if loses_secret || own.is_some() => &mut losses.uncertain,
            _ => continue,
        };
        list.insert(name.as_str());
    }
    // An input that is set to an empty string is not listed, and can select a default.
    if let Some(declared) = new.declared()
        && differences.iter().any(Difference::replaces_secret)
    {
        let emptied = inputs(old).filter(|it| *it.1 && !declared.inputs.contains_key(it.0));
        losses.others.extend(emptied.map(|(name, _)| name.as_str()));
    }
    let removed = differences.iter().filter(|it| !it.variable.is_empty() && it.after.is_empty());
    losses.others.extend(removed.map(|it| it.variable));
    losses.others = &losses.others - &losses.secrets;
    losses.uncertain = &losses.uncertain - &losses.others;
    losses
}

fn differences<'a>(
    old: &'a Project,
    new: &'a Project,
    executions: &'a Executions,
) -> Vec<Difference<'a>> {
    let other = |service: &'a str| Difference { service, variable: "", before: "", after: "" };
    let without_env = |it: &Execution| Execution { env: Default::default(), ..it.clone() };
    let mut all = Vec::new();
    for (service, next) in &new.services {
        // An added service may be any removed one under a new name.
        let is_added = !old.services.contains_key(service);
        let is_predecessor =
            |name: &String| name == service || is_added && !new.services.contains_key(name);
        for (_, current) in old.services.iter().filter(|it| is_predecessor(it.0)) {
            let [Some(before), Some(after)] = [current, next].map(|it| executions.get(&it.sealed))
            else {
                continue;
            };
            let variables = before.env.iter().map(|(variable, value)| Difference {
                service,
                variable,
                before: value,
                after: after.env.get(variable).map_or("", String::as_str),
            });
            all.extend(variables.filter(|it| !it.before.is_empty() && it.before != it.after));
            if current.layers != next.layers || without_env(before) != without_env(after) {
                all.push(other(service));
            }
        }
    }
    for (name, store) in &new.stores {
        if old.stores.values().any(|it| it.role == store.role && it.sealed != store.sealed) {
            all.push(other(name));
        }
    }
    all
}
