//! Keeps a cluster that is restored to an earlier time from reviving secrets.

use rung_api::RestoredVariables;
use rung_control_plane::queries::restore::variables;
use rung_proto::Failure;

use crate::Catalog;

/// Applies to `catalog` what was revoked or replaced until `newest`. Returns notes for the log.
pub(super) fn apply(
    catalog: &mut Catalog,
    newest: &Catalog,
    choice: Option<RestoredVariables>,
) -> Result<Vec<String>, Failure> {
    let (secrets, mut notes) = (&mut catalog.secrets, Vec::new());
    for (name, saved) in &catalog.apps {
        // An app that was removed since has no newer values.
        let Some(app) = newest.apps.get(name).filter(|it| it.current.is_some()) else { continue };
        let values = secrets.env.entry(name.clone()).or_default();
        let current = newest.secrets.env.get(name).cloned().unwrap_or_default();
        let (chosen, note) = variables::choose((saved, values), (app, &current), choice)?;
        *values = chosen;
        notes.extend(note.map(|note| format!("{name}: {note}")));
    }
    catalog.operators.retain(|name, operator| {
        let is_valid = newest.operators.values().any(|it| it.token_hash == operator.token_hash);
        notes.extend((!is_valid).then(|| format!("the token of {name} stays revoked")));
        is_valid
    });
    secrets.passwords.clone_from(&newest.secrets.passwords);
    secrets.log_drains.clone_from(&newest.secrets.log_drains);
    // Neither a secondary name server nor a receiver is restored without its secret.
    let (tsig, receivers) = (newest.secrets.tsig.clone(), newest.secrets.alert_receivers.clone());
    secrets.tsig = tsig.into_iter().filter(|it| secrets.tsig.contains_key(&it.0)).collect();
    secrets.alert_receivers =
        receivers.into_iter().filter(|it| secrets.alert_receivers.contains_key(&it.0)).collect();
    for secondary in &mut catalog.secondaries {
        let current = newest.secondaries.iter().find(|it| it.name == secondary.name);
        secondary.algorithm = current.map_or(secondary.algorithm, |it| it.algorithm);
    }
    for (domain, record) in &mut catalog.certificates {
        let key = newest.secrets.certificate_keys.get(domain);
        if let Some((current, key)) = newest.certificates.get(domain).zip(key) {
            record.clone_from(current);
            secrets.certificate_keys.insert(domain.clone(), key.clone());
        }
    }
    Ok(notes)
}
