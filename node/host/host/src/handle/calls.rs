//! Typed calls to other nodes.

use std::time::Duration;

use rung_proto::{NodeId, encoding};
use rung_transport::{CallError, Lane};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::host::Host;

#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Response(#[from] encoding::DecodeError),
}

impl Host {
    /// Sends a request to a service of another node, and decodes the response.
    pub async fn ask<R: DeserializeOwned>(
        &self,
        node: NodeId,
        service: u16,
        request: &(impl Serialize + Sync),
        timeout: Duration,
    ) -> Result<R, AskError> {
        let body = encoding::encode(request).into();
        Ok(encoding::decode(&self.mesh.call(node, Lane::Calls, service, body, timeout).await?)?)
    }
}
