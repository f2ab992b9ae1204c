//! The secrets that backups need, and those that they contain. Any voter can open them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rung_api::{AlertEndpoint, BackupSecrets, LogDrainSettings, TsigSecret};
use rung_control_plane::State;
use rung_control_plane::plans::no_backups;
use rung_control_plane::queries::passwords;
use rung_control_plane::state::command::Environment;
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::{
    ACME_PURPOSE, BACKUP_PURPOSE, alert_purpose, certificate_purpose, env_purpose,
    log_drain_purpose, tsig_purpose,
};
use rung_proto::{Code, Failure, encoding};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::LeaderRequests;
use crate::cluster::access;
use crate::cluster::protocol::AcmeAccount;

/// The secrets that a restored cluster needs, in plain text.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenedSecrets {
    /// The variables of `ctl env`, by app.
    pub env: BTreeMap<String, Environment>,
    /// The current passwords, by credential name without the ID. Since format 22.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub passwords: BTreeMap<String, String>,
    /// By key name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tsig: BTreeMap<String, TsigSecret>,
    /// By receiver.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub alert_receivers: BTreeMap<String, AlertEndpoint>,
    /// By name. Since format 22.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub log_drains: BTreeMap<String, LogDrainSettings>,
    /// In PEM, by domain.
    pub certificate_keys: BTreeMap<String, String>,
    pub acme_account: Option<AcmeAccount>,
}

impl LeaderRequests {
    pub(super) fn seal_backup_secrets(&self, secrets: &BackupSecrets) -> Result<Sealed, Failure> {
        Ok(self.key()?.seal(BACKUP_PURPOSE, &encoding::encode(secrets)))
    }

    /// The secrets of the backup target, and the revision of its setup.
    ///
    /// # Errors
    /// When this node does not vote, or backups are not set up.
    pub fn backup_secrets(&self) -> Result<(BackupSecrets, u64), Failure> {
        let (state, secrets) = self.control.published().with_secrets();
        let (Some(record), Some(sealed)) = (&state.backup, secrets.backup) else {
            return Err(no_backups());
        };
        Ok((self.open_encoded(BACKUP_PURPOSE, &sealed)?, record.revision))
    }

    /// The control state with the secrets that belong to it, confirmed by a quorum.
    ///
    /// # Errors
    /// When this node does not vote, or there is no quorum.
    pub async fn export(&self) -> Result<(Arc<State>, OpenedSecrets), Failure> {
        self.barrier().await.map_err(|_| {
            Failure::new(Code::NoQuorum, "no quorum of the control group confirms the state")
        })?;
        let (state, secrets) = self.control.published().with_secrets();
        let mut opened = OpenedSecrets::default();
        for (app, record) in secrets.env {
            let variables = self.open_encoded(&env_purpose(&app), &record.sealed)?;
            opened.env.insert(app, variables);
        }
        for (app, retained) in secrets.retained_env {
            for (name, sealed) in retained {
                let mut saved: Environment = self.open_encoded(&env_purpose(&app), &sealed)?;
                opened.env.entry(app.clone()).or_default().extend(saved.remove_entry(&name));
            }
        }
        let key = self.key()?;
        let owners = state.databases.values().map(|it| it.owner());
        for owner in BTreeSet::from_iter(owners.chain(state.apps.keys().map(String::as_str))) {
            for (name, verifier) in passwords::credentials(&state, owner) {
                let current = name.clone() + passwords::ids(verifier).next().unwrap_or_default();
                opened.passwords.insert(name, access::password(&key, &current));
            }
        }
        for (name, sealed) in secrets.tsig {
            let secret = self.open_encoded(&tsig_purpose(&name), &sealed)?;
            opened.tsig.insert(name, secret);
        }
        for (name, sealed) in secrets.alert_endpoints {
            let endpoint = self.open_encoded(&alert_purpose(&name), &sealed)?;
            opened.alert_receivers.insert(name, endpoint);
        }
        for (name, sealed) in secrets.log_drains {
            let settings = self.open_encoded(&log_drain_purpose(&name), &sealed)?;
            opened.log_drains.insert(name, settings);
        }
        for (domain, sealed) in &secrets.certificate_keys {
            let key = self.open(&certificate_purpose(domain), sealed)?;
            opened
                .certificate_keys
                .insert(domain.clone(), String::from_utf8_lossy(&key).into_owned());
        }
        let account = secrets.acme_account.map(|sealed| self.open_encoded(ACME_PURPOSE, &sealed));
        opened.acme_account = account.transpose()?;
        Ok((state, opened))
    }

    fn open(&self, purpose: &str, sealed: &Sealed) -> Result<Vec<u8>, Failure> {
        self.key()?.open(purpose, sealed).map_err(|error| unreadable(purpose).because(error))
    }

    pub(super) fn open_encoded<T: DeserializeOwned>(
        &self,
        purpose: &str,
        sealed: &Sealed,
    ) -> Result<T, Failure> {
        let bytes = self.open(purpose, sealed)?;
        encoding::decode(&bytes).map_err(|error| unreadable(purpose).because(error))
    }
}

fn unreadable(purpose: &str) -> Failure {
    Failure::new(Code::Internal, format!("the secret {purpose} cannot be read"))
}
