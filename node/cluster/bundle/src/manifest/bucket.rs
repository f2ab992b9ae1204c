//! `[files]`: the app's bucket, and the directories that are stored in it.

use serde::{Deserialize, Serialize};
use toml::Spanned;

use super::{DEFAULT_REPLICAS, MAX_REPLICAS, ManifestError, Reader, routing};

const MAX_ENTRIES: usize = 16;
const MAX_PATH_BYTES: usize = 256;

/// The object storage of an app.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Bucket {
    /// Replicas beside the primary.
    pub replicas: u32,
    /// The public host name of the S3 API.
    pub domain: Option<String>,
    /// The origins that CORS allows besides the app's own. Since format 22.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
    /// Key prefixes that can be read without a signature.
    pub public: Vec<String>,
    /// Whether an object with a private ACL needs a signature even below such a prefix. The leader
    /// stores the default, `true`, so only releases from before [`Self::ACL_FORMAT`] lack a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub honor_private_acl: Option<bool>,
    /// Shared directories, without a final slash: relative to the app's folder, or absolute in an
    /// image.
    pub dirs: Vec<String>,
    /// The limit of the stored bytes.
    pub quota: Option<u64>,
    /// Set if the bucket is on an outside S3 service. The cluster then stores nothing.
    pub external: Option<ExternalBucket>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExternalBucket {
    pub endpoint: String,
    /// The default is the app's name.
    pub bucket: Option<String>,
    pub region: Option<String>,
}

impl Bucket {
    /// The cluster format from which new releases honor private ACLs by default.
    pub const ACL_FORMAT: u32 = 22;

    /// The key prefix of the files in a shared directory, such as `media/`.
    pub fn prefix_of(dir: &str) -> String {
        format!("{}/", dir.trim_start_matches('/'))
    }

    /// Whether a directory of the app is a shared directory or inside one.
    pub fn shares(&self, dir: &str) -> bool {
        self.dirs.iter().any(|shared| is_within(dir, shared))
    }
}

pub(super) fn is_within(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawBucket {
    replicas: Option<Spanned<u32>>,
    domain: Option<Spanned<String>>,
    public: Option<Spanned<Vec<String>>>,
    origins: Option<Spanned<Vec<String>>>,
    honor_private_acl: Option<bool>,
    dirs: Option<Spanned<Vec<String>>>,
    quota: Option<Spanned<String>>,
    endpoint: Option<Spanned<String>>,
    bucket: Option<Spanned<String>>,
    region: Option<Spanned<String>>,
}

/// `hosts` are the app's own host names.
pub(super) fn bucket(
    reader: Reader<'_>,
    raw: &Spanned<RawBucket>,
    hosts: &[String],
    has_image: bool,
) -> Result<Bucket, ManifestError> {
    reader.read(raw, check_keys)?;
    let raw = raw.get_ref();
    let replicas = reader.optional(&raw.replicas, |count| match *count {
        0..=MAX_REPLICAS => Ok(*count),
        _ => Err(format!("a bucket can have at most {MAX_REPLICAS} replicas")),
    })?;
    let external = match reader.optional(&raw.endpoint, |url| endpoint(url))? {
        Some(endpoint) => Some(ExternalBucket {
            endpoint,
            bucket: reader.optional(&raw.bucket, |name| word(name))?,
            region: reader.optional(&raw.region, |name| word(name))?,
        }),
        None => None,
    };
    Ok(Bucket {
        replicas: replicas.unwrap_or(DEFAULT_REPLICAS),
        domain: reader.optional(&raw.domain, |name| domain(name, hosts))?,
        public: reader.optional(&raw.public, |it| prefixes(it))?.unwrap_or_default(),
        origins: reader.optional(&raw.origins, |it| origins(it))?.unwrap_or_default(),
        honor_private_acl: raw.honor_private_acl,
        dirs: reader.optional(&raw.dirs, |it| dirs(it, has_image))?.unwrap_or_default(),
        quota: reader.optional(&raw.quota, |size| quota(size))?,
        external,
    })
}

fn check_keys(raw: &RawBucket) -> Result<(), String> {
    let local = [
        ("replicas", raw.replicas.is_some()),
        ("domain", raw.domain.is_some()),
        ("public", raw.public.is_some()),
        ("origins", raw.origins.is_some()),
        ("honor_private_acl", raw.honor_private_acl.is_some()),
        ("dirs", raw.dirs.is_some()),
        ("quota", raw.quota.is_some()),
    ];
    match (raw.endpoint.is_some(), local.iter().find(|(_, is_set)| *is_set)) {
        (true, Some((key, _))) => {
            Err(format!("`{key}` applies only to a bucket in the cluster; remove it or `endpoint`"))
        }
        (false, _) if raw.bucket.is_some() || raw.region.is_some() => {
            Err("`bucket` and `region` describe an outside S3 service; add `endpoint`".to_owned())
        }
        _ => Ok(()),
    }
}

fn endpoint(url: &str) -> Result<String, String> {
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    let is_plain = url.len() <= MAX_PATH_BYTES && url.bytes().all(|byte| byte.is_ascii_graphic());
    match rest {
        Some(rest) if is_plain && !rest.is_empty() && !rest.contains('@') => {
            Ok(url.trim_end_matches('/').to_owned())
        }
        _ => Err("expected a URL without credentials, such as \"https://s3.example.org\"".into()),
    }
}

fn word(text: &str) -> Result<String, String> {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    match is_plain && (1..=MAX_PATH_BYTES).contains(&text.len()) {
        true => Ok(text.to_owned()),
        false => Err("expected letters, digits, dots, hyphens and underscores".to_owned()),
    }
}

fn quota(text: &str) -> Result<u64, String> {
    super::plain_size(text)
        .filter(|bytes| (1..=1 << 50).contains(bytes))
        .ok_or_else(|| "expected a size such as \"500MB\", \"100GB\" or \"2TB\"".to_owned())
}

fn domain(name: &str, hosts: &[String]) -> Result<String, String> {
    routing::check_domain(name)?;
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    if hosts.contains(&name) {
        return Err("the bucket needs a host name of its own, because uploaded HTML could run \
                    scripts on the app's"
            .to_owned());
    }
    Ok(name)
}

fn origins(list: &[String]) -> Result<Vec<String>, String> {
    let is_valid = |origin: &String| {
        let rest =
            origin.strip_prefix("https://").or(origin.strip_prefix("http://")).unwrap_or_default();
        let (host, port) = rest.split_once(':').unwrap_or((rest, "0"));
        let is_address = host.parse::<std::net::Ipv4Addr>().is_ok();
        let is_host =
            is_address || routing::check_domain(host.strip_prefix("*.").unwrap_or(host)).is_ok();
        origin == "*" || is_host && port.parse::<u16>().is_ok()
    };
    match list.len() <= MAX_ENTRIES && list.iter().all(is_valid) {
        true => Ok(list.iter().map(|it| it.to_ascii_lowercase()).collect()),
        false => Err(format!(
            "expected at most {MAX_ENTRIES} origins without a path, such as \"https://app.example.org\""
        )),
    }
}

fn prefixes(list: &[String]) -> Result<Vec<String>, String> {
    let is_valid = |it: &String| it.len() <= MAX_PATH_BYTES && !it.starts_with('/');
    match list.len() <= MAX_ENTRIES && list.iter().all(is_valid) {
        true => Ok(list.to_vec()),
        false => Err(format!("expected at most {MAX_ENTRIES} key prefixes, such as \"media/\"")),
    }
}

pub(super) fn dirs(list: &[String], has_image: bool) -> Result<Vec<String>, String> {
    if list.len() > MAX_ENTRIES {
        return Err(format!("`dirs` can have at most {MAX_ENTRIES} directories"));
    }
    let mut dirs: Vec<String> = Vec::new();
    for written in list {
        let dir = written.strip_prefix("./").unwrap_or(written).trim_end_matches('/');
        let relative = if has_image { dir.strip_prefix('/') } else { Some(dir) };
        let is_name = |part: &str| {
            !matches!(part, "" | "." | "..")
                && !part.contains(|c: char| c.is_control() || c == '\\')
        };
        if dir.len() > MAX_PATH_BYTES || !relative.is_some_and(|it| it.split('/').all(is_name)) {
            return Err(match has_image {
                true => "expected absolute directories of the image, such as \"/data\"".to_owned(),
                false => "expected directories in the app's folder, such as \"media\"".to_owned(),
            });
        }
        if let Some(other) = dirs.iter().find(|it| is_within(dir, it) || is_within(it, dir)) {
            return Err(format!("{dir:?} and {other:?} overlap; list only the outer directory"));
        }
        dirs.push(dir.to_owned());
    }
    Ok(dirs)
}

#[cfg(test)]
mod tests {
    use rung_proto::Role;

    use crate::{Manifest, ManifestError, parse_manifest};

    fn parse(section: &str) -> Result<Manifest, ManifestError> {
        parse_manifest(&format!(
            "name='a'\ndomain='a.test'\n[web]\ncommand='x'\n[files]\n{section}"
        ))
    }

    #[test]
    fn a_bucket_needs_credentials_unless_it_is_outside() {
        let manifest = parse("dirs=['./media/', 'a/b']\ndomain='Files.a.test.'\nquota='1GB'");
        let manifest = manifest.unwrap();
        let bucket = manifest.bucket.as_ref().unwrap();
        assert!(manifest.uses(Role::Files));
        assert_eq!(bucket.dirs, ["media", "a/b"]);
        assert_eq!((bucket.domain.as_deref(), bucket.quota), (Some("files.a.test"), Some(1 << 30)));
        assert!(bucket.shares("media/x") && !bucket.shares("media2") && !bucket.shares("a"));
        assert!(!parse("endpoint='https://s3.test'").unwrap().uses(Role::Files));
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (section, line, cause) in [
            ("domain='a.test'", 6, "of its own"),
            ("domain='www.a.test'", 6, "of its own"),
            ("dirs=['../x']", 6, "app's folder"),
            ("dirs=['/data']", 6, "app's folder"),
            ("dirs=['.']", 6, "app's folder"),
            ("dirs=['a', 'a/b']", 6, "overlap"),
            ("public=['/media']", 6, "key prefixes"),
            ("replicas=5", 6, "at most 4"),
            ("endpoint='https://k:s@s3.test'", 6, "without credentials"),
            ("endpoint='https://s3.test'\ndirs=['a']", 5, "`dirs` applies only"),
            ("region='x'", 5, "add `endpoint`"),
        ] {
            let error = parse(section).unwrap_err();
            assert!(error.line == Some(line) && error.message.contains(cause), "{error}");
        }
    }
}
