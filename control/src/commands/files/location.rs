//! The places that `ctl files` reads and writes.

use std::fmt;
use std::path::PathBuf;

use rung_api::BucketAccess;
use rung_api::endpoints::GetBucketAccess;
use rung_backup_setup::{Credentials, parse_credentials, s3_failure, split_s3_url};
use rung_proto::{Code, Failure, Role};
use rung_s3_client::{Client as S3Client, Config, ErrorKind, ListRequest, Listing, S3Error};

use crate::args::CopyArguments;
use crate::client::Client;
use crate::files::read_text;
use crate::render::files::escape;
use crate::tunnel::Tunnel;

pub async fn access(client: &Client, app: &str) -> Result<BucketAccess, Failure> {
    client.fetch(GetBucketAccess::new(app)).await
}

/// A location as it is written on the command line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Argument<'a> {
    Stream,
    Local(&'a str),
    App { app: &'a str, key: &'a str },
    Outside { bucket: &'a str, key: &'a str },
}

impl<'a> Argument<'a> {
    pub fn parse(text: &'a str) -> Result<Self, Failure> {
        if let Some((bucket, key)) = split_s3_url(text) {
            return Ok(Self::Outside { bucket, key });
        }
        match text.split_once(':').filter(|(app, _)| is_app_name(app)) {
            Some((scheme, rest)) if rest.starts_with("//") => {
                Err(Failure::new(Code::Usage, format!("{scheme}:// is not supported"))
                    .next("write s3://BUCKET/KEY, and put the service's URL in --endpoint"))
            }
            Some((app, key)) => Ok(Self::App { app, key }),
            None if text == "-" => Ok(Self::Stream),
            None if text.is_empty() => Err(Failure::new(Code::Usage, "a location is empty")),
            None => Ok(Self::Local(text)),
        }
    }
}

fn is_app_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

#[derive(Clone)]
pub enum Location {
    /// Standard input or output.
    Stream,
    Local(PathBuf),
    Remote(Remote),
}

impl Location {
    pub async fn open(
        client: &Client,
        argument: Argument<'_>,
        options: &CopyArguments,
    ) -> Result<Self, Failure> {
        Ok(match argument {
            Argument::Stream => Self::Stream,
            Argument::Local(path) => Self::Local(path.into()),
            Argument::App { app, key } => Self::Remote(Remote::app(client, app, key).await?),
            Argument::Outside { bucket, key } => {
                Self::Remote(Remote::outside(bucket, key, options)?)
            }
        })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stream => f.write_str("-"),
            Self::Local(path) => path.display().fmt(f),
            Self::Remote(remote) => remote.fmt(f),
        }
    }
}

/// A key or prefix in a bucket.
#[derive(Clone)]
pub struct Remote {
    pub client: S3Client,
    /// `APP:` or `s3://BUCKET/`.
    pub bucket: String,
    pub key: String,
}

impl Remote {
    /// Opens `APP` or `APP:KEY`.
    pub async fn of_app(client: &Client, text: &str) -> Result<Self, Failure> {
        match Argument::parse(text)? {
            Argument::App { app, key } => Self::app(client, app, key).await,
            Argument::Local(app) if is_app_name(app) => Self::app(client, app, "").await,
            _ => Err(Failure::new(Code::Usage, "expected APP or APP:KEY")
                .because("only `ctl files cp` takes local paths and s3:// URLs")),
        }
    }

    async fn app(client: &Client, app: &str, key: &str) -> Result<Self, Failure> {
        let mut access = access(client, app).await?;
        if client.is_remote() {
            let tunnel = Tunnel::open(client, Role::Files, app, 0).await?;
            access.endpoint = format!("http://{}", tunnel.address);
            // It ends with this process. The S3 client sees only a closed port.
            tokio::spawn(async { eprintln!("{}", escape(&tunnel.serve().await.to_string())) });
        }
        let config = Config {
            bucket: access.bucket,
            endpoint: Some(access.endpoint),
            region: Some(access.region),
            access_key_id: access.access_key_id,
            secret_access_key: access.secret_access_key,
            ..Config::default()
        };
        Self::new(config, format!("{app}:"), key)
    }

    fn outside(bucket: &str, key: &str, options: &CopyArguments) -> Result<Self, Failure> {
        let file = options.credentials_file.as_deref().ok_or_else(|| {
            Failure::new(Code::Usage, "an s3:// location needs credentials")
                .next("add --credentials-file FILE")
        })?;
        let Credentials { access_key_id, secret_access_key, session_token } =
            parse_credentials(read_text(file)?.as_bytes())?;
        let config = Config {
            bucket: bucket.to_owned(),
            endpoint: options.endpoint.clone(),
            region: options.region.clone(),
            access_key_id,
            secret_access_key,
            session_token,
            ..Config::default()
        };
        Self::new(config, format!("s3://{bucket}/"), key)
    }

    fn new(config: Config, bucket: String, key: &str) -> Result<Self, Failure> {
        let client = S3Client::new(config).map_err(|error| s3_failure(&error))?;
        Ok(Self { client, bucket, key: key.to_owned() })
    }

    pub fn with_key(&self, key: String) -> Self {
        Self { client: self.client.clone(), bucket: self.bucket.clone(), key }
    }

    pub fn is_outside(&self) -> bool {
        self.bucket.starts_with("s3://")
    }

    pub fn is_folder(&self) -> bool {
        self.key.is_empty() || self.key.ends_with('/')
    }

    /// The key as a folder, so that `media` does not include `media2`.
    pub fn folder(&self) -> Self {
        self.with_key(format!("{}{}", self.key, if self.is_folder() { "" } else { "/" }))
    }

    pub fn list(&self, by_folder: bool) -> Listing {
        self.client.list(ListRequest { prefix: self.key.clone(), by_folder, after: String::new() })
    }

    /// The size of the object. Fails if there is none.
    pub async fn size(&self) -> Result<u64, Failure> {
        if self.key.is_empty() {
            return Err(self.missing());
        }
        Ok(self.client.head(&self.key).await.map_err(self.failed())?.size.unwrap_or_default())
    }

    pub async fn delete(&self) -> Result<(), Failure> {
        self.client.delete(&self.key).await.map_err(self.failed())
    }

    /// Converts an error of a request for this key.
    pub fn failed(&self) -> impl Fn(S3Error) -> Failure {
        move |error| {
            if error.kind == ErrorKind::NoSuchKey {
                return self.missing();
            }
            let failure = s3_failure(&error);
            Failure { what: format!("{}: {}", escape(&self.to_string()), failure.what), ..failure }
        }
    }

    fn missing(&self) -> Failure {
        Failure::new(Code::NotFound, format!("there is no object {}", escape(&self.to_string())))
            .next("check the key with `ctl files ls`; for a folder, add --recursive")
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.bucket, self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_after_an_app_name_selects_a_bucket() {
        for (text, expected) in [
            ("-", Argument::Stream),
            ("a.txt", Argument::Local("a.txt")),
            ("./a:b", Argument::Local("./a:b")),
            ("shop:", Argument::App { app: "shop", key: "" }),
            ("shop:http://x", Argument::App { app: "shop", key: "http://x" }),
            ("s3://b/k/", Argument::Outside { bucket: "b", key: "k/" }),
        ] {
            assert_eq!(Argument::parse(text), Ok(expected));
        }
        assert!(Argument::parse("gs://b/k").is_err() && Argument::parse("").is_err());
    }
}
