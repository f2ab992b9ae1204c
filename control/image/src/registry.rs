//! Pulls manifests and blobs with the OCI distribution API.

mod auth;
mod client;
mod download;

use std::env;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use http::header::{LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode, Uri};
use serde::Deserialize;

pub use auth::Challenge;
use client::{Client, Response};
use download::Download;

use crate::oci::{self, Store};
use crate::reference::is_loopback;
use crate::stream::OciDigest;
use crate::{ImageError, Reference};

const MAX_REDIRECTS: usize = 8;

/// Why a request to a registry failed. Messages name hosts, never URLs, which may be signed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error("the request to {host} failed: {source}")]
    Connection { host: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("the request to {0} timed out")]
    Timeout(String),
    #[error("the registry denied access to {reference}{}", match .had_credentials {
        true => " with the credentials in Docker's config.json",
        false => ", and Docker's config.json has no credentials for it",
    })]
    Denied { reference: String, had_credentials: bool },
    #[error("the registry does not have {0}")]
    NotFound(String),
    #[error("the registry responded with {status}: {body:?}")]
    Status { status: StatusCode, body: String, retry_after: Option<Duration> },
    #[error("the registry refers to {0} without HTTPS")]
    Insecure(String),
    #[error("the registry sent {0}")]
    Protocol(&'static str),
    #[error("cannot use {path}: {why}")]
    File { path: PathBuf, why: String },
}

/// Settings for pulling from a registry.
#[derive(Clone, Debug)]
pub struct RegistryOptions {
    /// Docker's `config.json`. It need not exist.
    pub docker_config: Option<PathBuf>,
    /// PEM certificates that are trusted in addition to the built-in CAs.
    pub ca_file: Option<PathBuf>,
    /// The timeout for a response's headers, and for each part of its body.
    pub timeout: Duration,
    /// The pause before the first retry. Each further retry doubles it.
    pub retry_delay: Duration,
}

impl RegistryOptions {
    /// Reads `DOCKER_CONFIG`, `HOME` and `SSL_CERT_FILE`.
    pub fn from_env() -> Self {
        let path = |name| env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let docker = path("DOCKER_CONFIG").or_else(|| Some(path("HOME")?.join(".docker")));
        Self {
            docker_config: docker.map(|directory| directory.join("config.json")),
            ca_file: path("SSL_CERT_FILE"),
            timeout: Duration::from_secs(60),
            retry_delay: Duration::from_millis(500),
        }
    }
}

pub(crate) struct Registry {
    client: Client,
    retry_delay: Duration,
    reference: Reference,
    credentials: Option<HeaderValue>,
    authorization: Option<HeaderValue>,
}

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

impl Registry {
    pub fn new(reference: &Reference, options: &RegistryOptions) -> Result<Self, RegistryError> {
        let config = options.docker_config.as_deref();
        let credentials = config.map(|path| auth::credentials(path, &reference.registry));
        Ok(Self {
            client: Client::new(options)?,
            retry_delay: options.retry_delay,
            reference: reference.clone(),
            credentials: credentials.transpose()?.flatten(),
            authorization: None,
        })
    }

    /// Returns the index or manifest that the reference names.
    pub fn root(&mut self) -> Result<Vec<u8>, ImageError> {
        let Reference { tag, digest, .. } = self.reference.clone();
        let version = digest.as_ref().map_or(tag, ToString::to_string);
        let bytes = oci::read_document(Download::new(self, format!("manifests/{version}")))?;
        digest.map_or(Ok(()), |digest| digest.verify(&bytes))?;
        Ok(bytes)
    }

    /// Authenticates whenever the registry demands it: tokens expire during long pulls.
    fn get(&mut self, path: &str, offset: u64) -> Result<Response, RegistryError> {
        let Reference { registry, repository, tls, .. } = &self.reference;
        let scheme = if *tls { "https" } else { "http" };
        let url = parse_url(&format!("{scheme}://{registry}/v2/{repository}/{path}"))?;
        let (mut response, is_same_origin) =
            self.follow(&url, self.authorization.as_ref(), offset)?;
        if response.status == StatusCode::UNAUTHORIZED && is_same_origin {
            self.authorization = Some(self.authenticate(&response)?);
            response = self.follow(&url, self.authorization.as_ref(), offset)?.0;
        }
        self.check(response)
    }

    fn check(&self, response: Response) -> Result<Response, RegistryError> {
        match response.status {
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(response),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(self.denied()),
            StatusCode::NOT_FOUND => Err(RegistryError::NotFound(self.reference.to_string())),
            status => {
                let seconds = response.headers.get(RETRY_AFTER).and_then(|it| it.to_str().ok());
                let retry_after = seconds.and_then(|it| it.parse().ok()).map(Duration::from_secs);
                // The status is the error. The body only adds detail.
                let mut body = Vec::new();
                let _ = response.take(300).read_to_end(&mut body);
                let body = String::from_utf8_lossy(&body).into();
                Err(RegistryError::Status { status, body, retry_after })
            }
        }
    }

    fn denied(&self) -> RegistryError {
        let had_credentials = self.credentials.is_some();
        RegistryError::Denied { reference: self.reference.to_string(), had_credentials }
    }

    /// Returns the `Authorization` header that satisfies the response's challenge.
    fn authenticate(&self, response: &Response) -> Result<HeaderValue, RegistryError> {
        let mut headers = response.headers.get_all(WWW_AUTHENTICATE).iter();
        let challenge = headers.find_map(|header| Challenge::parse(header.to_str().ok()?));
        let Some(Challenge::Bearer { realm, service, scope }) = challenge else {
            return self.credentials.clone().ok_or_else(|| self.denied());
        };
        let scope =
            scope.unwrap_or_else(|| format!("repository:{}:pull", self.reference.repository));
        let url = auth::token_url(&realm, service.as_deref(), &scope);
        let response =
            self.check(self.follow(&parse_url(&url)?, self.credentials.as_ref(), 0)?.0)?;
        let token = oci::read_document(response).ok().and_then(|json| {
            let Token { token, access_token } = serde_json::from_slice(&json).ok()?;
            auth::header("Bearer", &token.filter(|token| !token.is_empty()).or(access_token)?)
        });
        token.ok_or(RegistryError::Protocol("an invalid token"))
    }

    /// Follows redirects, and sends `authorization` only to the origin of `first`. Also returns
    /// whether the response is from that origin.
    fn follow(
        &self,
        first: &Uri,
        authorization: Option<&HeaderValue>,
        offset: u64,
    ) -> Result<(Response, bool), RegistryError> {
        let mut url = first.clone();
        for _ in 0..=MAX_REDIRECTS {
            let host = url.host().unwrap_or_default();
            let may_be_plain = !self.reference.tls && is_loopback(host);
            if !matches!(
                (url.scheme_str(), may_be_plain),
                (Some("https"), _) | (Some("http"), true)
            ) {
                return Err(RegistryError::Insecure(host.to_owned()));
            }
            let is_same = (url.scheme(), url.authority()) == (first.scheme(), first.authority());
            let response = self.client.get(&url, authorization.filter(|_| is_same), offset)?;
            let location = response.headers.get(LOCATION).and_then(|value| value.to_str().ok());
            match location.filter(|_| response.status.is_redirection()) {
                Some(location) => url = redirect(&url, location)?,
                None => return Ok((response, is_same)),
            }
        }
        Err(RegistryError::Protocol("too many redirects"))
    }
}

impl Store for Registry {
    fn blob(&mut self, name: &str) -> Result<Box<dyn Read + '_>, ImageError> {
        Ok(Box::new(Download::new(self, format!("blobs/{name}"))))
    }

    fn manifest(&mut self, digest: &OciDigest) -> Result<Box<dyn Read + '_>, ImageError> {
        Ok(Box::new(Download::new(self, format!("manifests/{digest}"))))
    }
}

fn parse_url(url: &str) -> Result<Uri, RegistryError> {
    url.parse().map_err(|_| RegistryError::Protocol("an invalid URL"))
}

fn redirect(base: &Uri, location: &str) -> Result<Uri, RegistryError> {
    let scheme = base.scheme_str().unwrap_or_default();
    let authority = base.authority().map_or("", |authority| authority.as_str());
    let directory = base.path().rsplit_once('/').map_or("", |(directory, _)| directory);
    parse_url(&if location.starts_with("https://") || location.starts_with("http://") {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else {
        format!("{scheme}://{authority}{directory}/{location}")
    })
}
