//! Finds where a variable ends up, by resolving the project again with another value for it.
//!
//! That accounts for profiles, overrides, anchors and `extends` without tracking them.

use std::collections::{BTreeMap, BTreeSet};

use rung_bundle::manifest::project::secret_in;

use crate::{Input, Resolved, Service, Settings, resolve};

/// Valid as a name, a number and a port.
const PROBE: &str = "61873";
const MAX_PROBES: usize = 256;

/// Services, each with one of its variables, or with an empty string for any other setting.
type Readers = BTreeSet<(String, String)>;

impl Resolved {
    /// The readers of each unset variable, as far as they can be determined.
    pub fn readers_of_unset(
        &self,
        input: &Input,
        settings: &Settings,
    ) -> BTreeMap<String, Readers> {
        // A probe neither creates an optional file nor selects a profile.
        let is_probed = |name: &str| !name.starts_with("./") && name != "COMPOSE_PROFILES";
        let inputs = self.findings.declared.inputs.iter();
        let unset = inputs.filter(|(name, is_supplied)| !**is_supplied && is_probed(name));
        unset
            .take(MAX_PROBES)
            .filter_map(|(name, _)| Some((name.clone(), self.readers(name, input, settings)?)))
            .collect()
    }

    /// The files from which services get variables or secrets, each with the names of its secrets.
    pub fn secrets_by_file(
        &self,
        input: &Input,
        settings: &Settings,
    ) -> BTreeMap<String, BTreeSet<String>> {
        let (mut files, (path, variables)) =
            (self.findings.secret_files.clone(), &self.findings.interpolated);
        for (index, (name, value)) in variables.iter().enumerate() {
            let is_secret = secret_in(name, value).is_some();
            let gets_secret = |(service, variable): &(String, String)| {
                let result = self.services.get(service).and_then(|it| it.environment.get(variable));
                is_secret || result.and_then(|it| secret_in(variable, it)) == Some(value.as_str())
            };
            let readers = (index < MAX_PROBES).then(|| self.readers(name, input, settings));
            let secrets = files.entry(path.clone()).or_default();
            if readers.flatten().map_or(is_secret, |all| all.iter().any(gets_secret)) {
                secrets.insert(name.clone());
            }
        }
        files
    }

    /// `None` if the probe is not a valid value, as for the path of an `env_file`.
    fn readers(&self, name: &str, input: &Input, settings: &Settings) -> Option<Readers> {
        let mut input = input.clone();
        input.shell.insert(name.to_owned(), PROBE.to_owned());
        let (probed, mut readers) = (resolve(&input, settings).ok()?, Readers::new());
        let other_settings = |it: &Service| {
            serde_json::to_string(&Service { environment: BTreeMap::new(), ..it.clone() }).ok()
        };
        for (service, actual) in &self.services {
            let other = probed.services.get(service)?;
            let changed =
                other.environment.iter().filter(|it| actual.environment.get(it.0) != Some(it.1));
            readers.extend(changed.map(|(variable, _)| (service.clone(), variable.clone())));
            if other_settings(actual) != other_settings(other) {
                readers.insert((service.clone(), String::new()));
            }
        }
        let stores = self.logins.iter().filter(|it| probed.logins.get(it.0) != Some(it.1));
        readers.extend(stores.map(|(store, _)| (store.clone(), String::new())));
        Some(readers)
    }
}
