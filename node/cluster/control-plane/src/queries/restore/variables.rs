//! Chooses the variables of a restored app, so that no replaced or removed secret returns unasked.

use std::collections::BTreeSet;

use rung_api::RestoredVariables;
use rung_bundle::Manifest;
use rung_bundle::manifest::project::{SEALED_PREFIX, secret_in};
use rung_proto::{Code, Failure};

use crate::state::AppRecord;
use crate::state::command::Environment;
use crate::state::store_variables::outside::services;

/// An app with the values of its variables, at one time.
pub type Configuration<'a> = (&'a AppRecord, &'a Environment);

/// The variables to restore, and a note that names those whose values are not the backup's.
///
/// # Errors
/// When the backup has a value that the app has lost since, and `choice` does not decide.
pub fn choose(
    (saved_app, saved): Configuration<'_>,
    (app, current): Configuration<'_>,
    choice: Option<RestoredVariables>,
) -> Result<(Environment, Option<String>), Failure> {
    use RestoredVariables::{Backup, Current, Merged};
    // The sealed settings of Compose services belong to releases, and each release needs its own.
    let is_sealed = |name: &str| name.starts_with(SEALED_PREFIX);
    if choice == Some(Backup) {
        return Ok((saved.clone(), None));
    }
    let plain = || saved.iter().filter(|(name, _)| !is_sealed(name));
    let removed = list(plain().map(|it| it.0).filter(|name| !current.contains_key(*name)));
    if let (Some(names), None) = (&removed, choice) {
        let what = format!("only the backup of {} has {names}", saved_app.name);
        return Err(Failure::new(Code::Precondition, what)
            .because("the restored release may need a variable that was removed, or revoked, since")
            .next("add `--variables merged` to take it, or `--variables current` to omit it"));
    }
    let secrets = |app: &AppRecord, values| service_secrets(app.current_manifest(), values);
    let (before, now) = (secrets(saved_app, saved), secrets(app, current));
    let revived = list(before.difference(&now).map(|it| &it.0));
    if let (Some(names), None | Some(Current)) = (revived, choice) {
        let what = format!("the restore would give {} its earlier {names}", saved_app.name);
        return Err(Failure::new(Code::Precondition, what)
            .because("the values of a Compose project are part of its release")
            .next("add `--variables merged`, and then deploy with the current values"));
    }
    let mut chosen = saved.clone();
    chosen.retain(|name, _| is_sealed(name) || choice == Some(Merged));
    chosen.extend(current.clone());
    let differing = list(plain().filter(|it| chosen.get(it.0) != Some(it.1)).map(|it| it.0));
    let note = differing.map(|names| {
        format!(
            "the backup's values of {names} were not restored; if its data is encrypted with \
             them, restore it with `--variables backup`"
        )
    });
    Ok((chosen, note))
}

/// The names and values of the secrets that the services of a Compose project get.
fn service_secrets(
    manifest: Option<&Manifest>,
    values: &Environment,
) -> BTreeSet<(String, String)> {
    let all = manifest.into_iter().flat_map(|it| services(it, values)).flatten();
    all.filter_map(|(name, value)| Some((name.clone(), secret_in(&name, &value)?.to_owned())))
        .collect()
}

fn list<'a>(names: impl Iterator<Item = &'a String>) -> Option<String> {
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

#[cfg(test)]
mod tests {
    use RestoredVariables::{Backup, Current, Merged};

    use super::*;
    use crate::state::store_variables::outside::tests::{project, release, variables};

    fn restored(saved: &str, current: &str, choice: Option<RestoredVariables>) -> Environment {
        let app = AppRecord::default();
        choose((&app, &variables(saved)), (&app, &variables(current)), choice).unwrap().0
    }

    #[test]
    fn a_replaced_value_stays_replaced_and_is_named() {
        let (app, saved) = (AppRecord::default(), variables("KEY=leaked SAME=1"));
        let current = variables("KEY=fresh SAME=1 NEW=1");
        let (chosen, note) = choose((&app, &saved), (&app, &current), None).unwrap();
        assert_eq!(chosen, current);
        assert!(note.unwrap().starts_with("the backup's values of KEY were"));
        assert_eq!(choose((&app, &saved), (&app, &saved), None).unwrap(), (saved, None));
    }

    #[test]
    fn a_removed_variable_needs_a_choice() {
        let (app, saved, current) = (AppRecord::default(), "KEY=old TOKEN=revoked", "KEY=new");
        let failure = choose((&app, &variables(saved)), (&app, &variables(current)), None);
        assert!(failure.unwrap_err().what.ends_with("has TOKEN"));
        assert_eq!(restored(saved, current, Some(Current)), variables(current));
        assert_eq!(restored(saved, current, Some(Merged)), variables("KEY=new TOKEN=revoked"));
        assert_eq!(restored(saved, current, Some(Backup)), variables(saved));
    }

    #[test]
    fn a_project_keeps_the_settings_of_its_release_and_revives_no_secret_unasked() {
        let version = |sealed, env| {
            let (manifest, values) = project(sealed, env);
            let releases = [(1, release(manifest))].into();
            (AppRecord { releases, current: Some(1), ..AppRecord::default() }, values)
        };
        let saved = version("a", "API_TOKEN=old COLOR=red");
        let restore = |current: &(AppRecord, Environment), choice| {
            choose((&saved.0, &saved.1), (&current.0, &current.1), choice).map(|it| it.0.len())
        };
        assert_eq!(restore(&version("b", "API_TOKEN=old COLOR=blue"), None).unwrap(), 2);
        let rotated = version("b", "API_TOKEN=new COLOR=red");
        for choice in [None, Some(Current)] {
            assert!(restore(&rotated, choice).unwrap_err().what.ends_with("earlier API_TOKEN"));
        }
        assert_eq!(restore(&rotated, Some(Merged)).unwrap(), 2);
    }
}
