//! The host and path at which a bucket is reached.

use http::Uri;

use crate::{Config, ErrorKind, S3Error};

pub(crate) struct Endpoint {
    pub tls: bool,
    /// Without the brackets of an IPv6 address.
    pub host: String,
    pub port: u16,
    /// The value of the `Host` header.
    pub authority: String,
    /// The path of the bucket without a trailing slash; empty in virtual-host style.
    pub base: String,
    pub region: String,
}

impl Endpoint {
    pub fn new(config: &Config) -> Result<Self, S3Error> {
        let (bucket, region) = (&config.bucket, config.region.as_deref().unwrap_or("us-east-1"));
        check_name("bucket", bucket)?;
        check_name("region", region)?;
        let url = match &config.endpoint {
            Some(url) => format!("{}/{bucket}", url.trim_end_matches('/')),
            None => aws_url(bucket, region),
        };
        // The URL is not quoted, because a mistaken one may contain a password.
        let invalid =
            || S3Error::new(ErrorKind::Config, "the endpoint must be http[s]://HOST[:PORT][/PATH]");
        let uri: Uri = url.parse().map_err(|_| invalid())?;
        let (tls, default_port) = match uri.scheme_str() {
            Some("https") => (true, 443),
            Some("http") => (false, 80),
            _ => return Err(invalid()),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(invalid)?;
        let bad_port = uri.port().is_none() && uri.authority().is_some_and(|it| it != host);
        if bad_port || url.contains(['@', '?', '#']) {
            return Err(invalid());
        }
        let port = uri.port_u16().unwrap_or(default_port);
        Ok(Self {
            tls,
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            authority: if port == default_port { host.into() } else { format!("{host}:{port}") },
            base: uri.path().trim_end_matches('/').to_owned(),
            region: region.to_owned(),
        })
    }
}

fn aws_url(bucket: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    // The wildcard certificate covers one label.
    if bucket.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-') {
        format!("https://{bucket}.s3.{region}.{domain}")
    } else {
        format!("https://s3.{region}.{domain}/{bucket}")
    }
}

fn check_name(what: &str, name: &str) -> Result<(), S3Error> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    if name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(allowed) {
        return Ok(());
    }
    Err(S3Error::new(ErrorKind::Config, format_args!("{name:?} is not a valid {what} name")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locate(bucket: &str, endpoint: Option<&str>, region: Option<&str>) -> Option<String> {
        let (endpoint, region) = (endpoint.map(Into::into), region.map(Into::into));
        let config = Config { bucket: bucket.into(), endpoint, region, ..Config::default() };
        Endpoint::new(&config).ok().map(|it| format!("{}{}", it.authority, it.base))
    }

    #[test]
    fn aws_is_regional_and_other_services_use_path_style() {
        for (bucket, endpoint, region, expected) in [
            ("b", None, None, "b.s3.us-east-1.amazonaws.com"),
            ("b.c", None, Some("eu-west-1"), "s3.eu-west-1.amazonaws.com/b.c"),
            ("b", Some("https://s3.example:443/"), None, "s3.example/b"),
            ("b", Some("http://[::1]:9000/s3"), None, "[::1]:9000/s3/b"),
        ] {
            assert_eq!(locate(bucket, endpoint, region).as_deref(), Some(expected));
        }
    }

    #[test]
    fn invalid_settings_are_refused() {
        for url in ["", "s3.example", "ftp://h", "http://u:p@h", "http://h?x", "http://h:99999"] {
            assert_eq!(locate("b", Some(url), None), None, "{url}");
        }
        assert_eq!(locate("..", None, None), None);
        assert_eq!(locate("b", None, Some("x/y")), None);
    }
}
