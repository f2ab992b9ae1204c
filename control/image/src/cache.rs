//! Remembers which layers a conversion has produced, so that the next deploy can skip it.

use std::collections::BTreeMap;

use rung_proto::Digest;
use serde::{Deserialize, Serialize};

use crate::{ImageError, Layer};

/// The digests and sizes of layers, by a hash of their input. It has no file contents.
#[derive(Default, Debug, Serialize, Deserialize)]
pub struct LayerCache(BTreeMap<String, Vec<(Digest, u64)>>);

impl LayerCache {
    pub fn digests(&self) -> impl Iterator<Item = Digest> {
        self.0.values().flatten().map(|(digest, _)| *digest)
    }

    /// Forgets the conversions that have produced other layers.
    pub fn retain(&mut self, layers: &[Digest]) {
        self.0.retain(|_, results| results.iter().all(|(digest, _)| layers.contains(digest)));
    }

    /// Calls `convert` unless its result for this input is known.
    ///
    /// # Errors
    /// Those of `convert`.
    pub fn get_or(
        &mut self,
        input: &[u8],
        convert: impl FnOnce(&mut Self) -> Result<Vec<Layer>, ImageError>,
    ) -> Result<Vec<Layer>, ImageError> {
        let key = blake3::Hasher::new()
            .update(env!("CARGO_PKG_VERSION").as_bytes())
            .update(input)
            .finalize()
            .to_string();
        if let Some(known) = self.0.get(&key) {
            return Ok(known
                .iter()
                .map(|&(digest, bytes)| Layer { digest, bytes, file: None })
                .collect());
        }
        let layers = convert(self)?;
        self.0.insert(key, layers.iter().map(|it| (it.digest, it.bytes)).collect());
        Ok(layers)
    }
}
