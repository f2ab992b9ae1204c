//! Requests of `ctl dashboard`, whose responses go to the browser unparsed.

use bytes::Bytes;
use http::Response;
use rung_proto::Failure;

use super::{Client, Kind, deadline, request, whole_body};
use crate::wire::Payload;

impl Client {
    /// Returns the node's whole response to a GET, even if that is a refusal. `path` must be a
    /// valid request target.
    ///
    /// # Errors
    /// When the node cannot be reached.
    pub async fn relay(&self, path: &str) -> Result<Response<Bytes>, Failure> {
        let request = request("GET", path, Payload::whole(""));
        deadline(Kind::Question, async {
            let response = self.send(Kind::Question, request).await?;
            let status = response.status();
            let mut relayed = Response::new(whole_body(Kind::Question, response).await?.into());
            *relayed.status_mut() = status;
            Ok(relayed)
        })
        .await
    }
}
