//! The part of the control state that only voters hold.

use std::collections::{BTreeMap, VecDeque};

use rung_proto::NodeId;
use serde::{Deserialize, Serialize};

use crate::state::copy_on_write::CopyOnWrite;
use crate::state::sealed::Sealed;

/// SHA-256 of a token's secret, or of a joiner's public key.
pub type Hash = [u8; 32];

/// Tokens that may exist at once.
pub const MAX_TOKENS: usize = 256;
/// Bytes that one app's variables may take, sealed.
pub const MAX_ENV_BYTES: usize = 256 << 10;
const MAX_FORMER_ENVS: usize = 256;
const MAX_FORMER_ENV_BYTES: usize = 512 << 10;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TokenRecord {
    pub expires_ms: u64,
    pub uses_left: u32,
    pub created_by: String,
    /// Who used it: the hash of the joiner's public key, and the node id it
    /// got. A joiner that lost the answer asks again and gets the same.
    #[serde(default)]
    pub admitted: BTreeMap<Hash, NodeId>,
}

/// An app's variables: a map of names to values, sealed as one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EnvRecord {
    /// The app's `env_version` that these are.
    pub version: u64,
    pub sealed: Sealed,
}

/// An app's variables before or after a change that is still being rolled out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SavedEnv {
    /// `None` if the app never had variables.
    pub record: Option<EnvRecord>,
    pub names: BTreeMap<String, u64>,
}

/// What only voters hold.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Secrets {
    /// The key of the certificate authority.
    pub ca_key: Option<Sealed>,
    pub tokens: BTreeMap<Hash, TokenRecord>,
    pub env: BTreeMap<String, EnvRecord>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub saved_env: BTreeMap<String, SavedEnv>,
    /// The variables of running deploys.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub staged_env: BTreeMap<String, SavedEnv>,
    /// For each name in `State::retained_env`, the variables that contain its value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retained_env: BTreeMap<String, BTreeMap<String, Sealed>>,
    /// Variables that were replaced or discarded, with their apps, oldest first. Logs and failed
    /// operations may still quote them, so they are retained to be masked.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub former_env: VecDeque<(String, Sealed)>,
    /// The public key that each node was admitted with: only who holds it may
    /// renew that node's certificate.
    pub node_keys: BTreeMap<NodeId, Hash>,
    /// The secrets of TSIG keys, by key name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tsig: BTreeMap<String, Sealed>,
    /// The URLs and passwords of alert receivers, by receiver.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub alert_endpoints: BTreeMap<String, Sealed>,
    /// The settings of log drains, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub log_drains: BTreeMap<String, Sealed>,
    /// The keys of the certificates that balancers show, by domain.
    #[serde(default, skip_serializing_if = "CopyOnWrite::is_default")]
    pub certificate_keys: CopyOnWrite<BTreeMap<String, Sealed>>,
    /// The cluster's account with the authority that gives them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acme_account: Option<Sealed>,
    /// The recovery key and the credentials of the backup target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Sealed>,
}

impl Secrets {
    /// The current and staged variables, with their apps.
    fn active_env(&self) -> impl Iterator<Item = (&String, &EnvRecord)> {
        let staged =
            self.staged_env.iter().filter_map(|(app, it)| Some((app, it.record.as_ref()?)));
        self.env.iter().chain(staged)
    }

    /// Every known version of an app's variables.
    pub fn known_env(&self, app: &str) -> impl Iterator<Item = &Sealed> {
        let active = self.active_env().map(|(app, record)| (app, &record.sealed));
        let all = active.chain(self.former_env.iter().map(|(app, sealed)| (app, sealed)));
        all.filter(move |(owner, _)| *owner == app).map(|(_, sealed)| sealed)
    }

    /// Retains the variables that were active `before` a log entry, and no longer are.
    pub(crate) fn retain_former_env(&mut self, before: &Self) {
        for (app, record) in before.active_env() {
            let staged = self.staged_env.get(app).and_then(|it| it.record.as_ref());
            // A restart changes only the version, and must not evict values that need masking.
            let mut active = self.env.get(app).into_iter().chain(staged);
            if !active.any(|it| it.sealed == record.sealed) {
                self.former_env.push_back((app.clone(), record.sealed.clone()));
            }
        }
        let former = &mut self.former_env;
        while former.len() > MAX_FORMER_ENVS
            || former.iter().map(|(_, it)| it.size()).sum::<usize>() > MAX_FORMER_ENV_BYTES
        {
            former.pop_front();
        }
    }
}

/// What a token is called in lists: the first hexadecimal digits of its hash.
pub fn token_id(hash: &Hash) -> String {
    hash.iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

/// What a ciphertext of an app's variables is sealed for.
pub fn env_purpose(app: &str) -> String {
    format!("env/{app}")
}

/// The purpose for which the secret of a TSIG key is sealed.
pub fn tsig_purpose(name: &str) -> String {
    format!("tsig/{name}")
}

/// The purpose for which the settings of a log drain are sealed.
pub fn log_drain_purpose(name: &str) -> String {
    format!("log-drain/{name}")
}

/// The purpose for which the endpoint of an alert receiver is sealed.
pub fn alert_purpose(receiver: &str) -> String {
    format!("alert/{receiver}")
}

/// What the ciphertext of a certificate's key is sealed for.
pub fn certificate_purpose(domain: &str) -> String {
    format!("certificate/{domain}")
}

/// What the account with an authority is sealed for.
pub const ACME_PURPOSE: &str = "acme";

/// What the ciphertext of the authority's key is sealed for.
pub const CA_PURPOSE: &str = "ca";

/// What the secrets of the backup target are sealed for.
pub const BACKUP_PURPOSE: &str = "backup";
