//! Encodes and sends log records.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderMap;

use crate::client::{Client, ExportError};
use crate::config::{Destination, Endpoint};
use crate::protobuf::{Message, Value, export_request};

const PATH: &str = "/v1/logs";
const TIMEOUT: Duration = Duration::from_secs(10);

/// Encoded records, by the name of their service.
#[derive(Default)]
pub struct LogBatch(BTreeMap<String, Vec<Vec<u8>>>);

impl LogBatch {
    pub fn push(
        &mut self,
        service: &str,
        at_ms: u64,
        body: &str,
        attributes: &[(&str, Value<'_>)],
    ) {
        let mut record = Message::default();
        record.fixed64(1, at_ms.saturating_mul(1_000_000));
        record.message(5, |any| any.bytes(1, body.as_bytes()));
        attributes.iter().for_each(|(key, value)| record.attribute(6, key, *value));
        self.0.entry(service.to_owned()).or_default().push(record.0);
    }

    /// The export request. Concatenated requests are one request with several resources.
    pub fn encode(self, resource: &[(&str, &str)]) -> Arc<[u8]> {
        let encode = |(service, records): (String, Vec<Vec<u8>>)| {
            let own = [("service.name", &*service)];
            let all =
                resource.iter().chain(&own).map(|(key, value)| ((*key).into(), (*value).into()));
            export_request(&Vec::from_iter(all), &records)
        };
        self.0.into_iter().map(encode).collect::<Vec<_>>().concat().into()
    }
}

pub struct LogExporter(Client);

impl LogExporter {
    /// Appends `/v1/logs` to a URL without it. It blocks to read CA certificates.
    ///
    /// # Errors
    /// When the URL or a header is invalid.
    pub fn new(url: &str, headers: &BTreeMap<String, String>) -> Result<Self, ExportError> {
        let url = format!("{}{PATH}", url.trim_end_matches('/').trim_end_matches(PATH));
        let endpoint = Endpoint::parse("the URL", &url).map_err(io::Error::other)?;
        let headers = std::collections::HashMap::<_, _>::from_iter(headers.clone());
        let headers = HeaderMap::try_from(&headers).map_err(io::Error::other)?;
        Client::new(Destination {
            endpoint,
            headers,
            timeout: TIMEOUT,
            is_gzip: true,
            certificate: None,
        })
        .map(Self)
    }

    /// Sends an encoded [`LogBatch`].
    ///
    /// # Errors
    /// When the receiver does not accept all of it within the timeout.
    pub async fn export(&self, request: Arc<[u8]>) -> Result<(), ExportError> {
        self.0.export(move || request.to_vec()).await
    }
}
