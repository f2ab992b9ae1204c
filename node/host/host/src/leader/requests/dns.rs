//! The parts of DNS changes that need stored layers or the cluster key.

use std::collections::BTreeMap;

use rung_api::{GeoDatabase, SecondaryChange, TsigSecret};
use rung_control_plane::plans::Prepared;
use rung_control_plane::state::sealed::Sealed;
use rung_control_plane::state::secrets::tsig_purpose;
use rung_proto::{Code, Failure, encoding};

use super::LeaderRequests;
use crate::cluster::protocol::LeaderAnswer;

impl LeaderRequests {
    /// Checks that the compiled database has been uploaded.
    pub(super) async fn prepare_geo(&self, database: &GeoDatabase) -> Result<Prepared, Failure> {
        let next = "run `ctl dc geo FILE` again";
        let owner = self.bundles.layer_owner(database.digest).await;
        if owner.map_err(|failure| failure.next(next))? != GeoDatabase::LAYER_OWNER {
            let what = "the uploaded file is not a compiled geolocation database";
            return Err(Failure::new(Code::InvalidBundle, what).next(next));
        }
        Ok(Prepared::default())
    }

    pub(super) fn prepare_secondary(&self, change: &SecondaryChange) -> Result<Prepared, Failure> {
        let SecondaryChange::Add { secondary, secret, .. } = change else {
            return Ok(Prepared::default());
        };
        let secret = Some(self.seal_tsig_secret(&secondary.name, secret)?);
        Ok(Prepared { secret, ..Prepared::default() })
    }

    /// Seals the secret of a TSIG key for the log.
    ///
    /// # Errors
    /// When this node does not vote.
    pub fn seal_tsig_secret(&self, name: &str, secret: &TsigSecret) -> Result<Sealed, Failure> {
        Ok(self.key()?.seal(&tsig_purpose(name), &encoding::encode(secret)))
    }

    pub(super) fn tsig_secrets(&self) -> Result<LeaderAnswer, Failure> {
        let (state, secrets) = self.control.published().with_secrets();
        let mut opened = BTreeMap::new();
        for (name, sealed) in secrets.tsig {
            let Some(record) = state.transfers.secondaries.get(&name) else { continue };
            let secret: TsigSecret = self.open_encoded(&tsig_purpose(&name), &sealed)?;
            opened.insert(name, (record.version, secret));
        }
        Ok(LeaderAnswer::TsigSecrets(opened))
    }
}
