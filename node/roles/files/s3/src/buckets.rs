//! The buckets that the server knows, and how a request addresses them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use rung_bucket::Bucket;

use crate::auth::KeyCache;
use crate::error::{Code, Result};
use crate::request::Request;

#[derive(Clone)]
pub struct BucketConfig {
    /// Also the access key id.
    pub name: String,
    /// `None` while it is not known yet. Signed requests then get 503.
    pub secret: Option<String>,
    /// The keys that are also accepted during a rotation.
    pub other_secrets: Vec<Option<String>>,
    pub bucket: Arc<dyn Bucket>,
    /// Key prefixes that can be read without a signature.
    pub public: Vec<String>,
    /// Whether an object with a private ACL needs a signature even below such a prefix.
    pub honor_private_acl: bool,
    /// The public host names, in lower case. `NAME.DOMAIN` addresses the bucket as a virtual host.
    pub domains: Vec<String>,
    /// The host names whose pages may send cross-origin requests. `*.` matches any subdomain.
    pub origins: Vec<String>,
    pub site: Option<Site>,
}

/// Objects that are served as the app's static files, to requests with the header `rung-site`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Site {
    /// A URL path, such as `/media`.
    pub path: String,
    /// The key prefix that it maps to, such as `media/`.
    pub prefix: String,
}

impl BucketConfig {
    pub(crate) fn is_public(&self, key: &str) -> bool {
        self.public.iter().any(|prefix| key.starts_with(prefix))
    }
}

pub(crate) struct Entry {
    pub config: BucketConfig,
    pub keys: KeyCache,
}

pub(crate) struct Buckets {
    by_name: HashMap<String, Entry>,
    domains: HashSet<String>,
}

/// What a request's host and path address.
pub(crate) struct Target<'a> {
    /// Empty for the service itself.
    pub name: &'a str,
    pub config: Option<&'a BucketConfig>,
    /// Empty for the bucket itself.
    pub key: &'a str,
}

impl Buckets {
    pub fn new(configs: Vec<BucketConfig>) -> Self {
        let domains = configs.iter().flat_map(|config| config.domains.clone()).collect();
        let entries = configs.into_iter().map(|config| Entry { config, keys: KeyCache::default() });
        Self { by_name: entries.map(|it| (it.config.name.clone(), it)).collect(), domains }
    }

    pub fn get(&self, name: &str) -> Option<&Entry> {
        self.by_name.get(name)
    }

    pub fn target<'a>(&'a self, request: &'a Request) -> Target<'a> {
        let host = host_name(request.header("host").unwrap_or_default());
        let path = request.path.strip_prefix('/').unwrap_or_default();
        let is_domain = self.domains.contains(&host);
        let find = |name: &str, domain: Option<&str>| {
            let config = self.get(name).map(|entry| &entry.config);
            config.filter(|config| {
                domain.is_none_or(|domain| config.domains.iter().any(|it| it == domain))
            })
        };
        let virtual_host = host.split_once('.').filter(|_| !is_domain);
        if let Some(config) = virtual_host.and_then(|(name, domain)| find(name, Some(domain))) {
            return Target { name: &config.name, config: Some(config), key: path };
        }
        let (name, key) = path.split_once('/').unwrap_or((path, ""));
        // One app's domain never serves another app's objects, which could be scripts.
        Target { name, config: find(name, is_domain.then_some(&host)), key }
    }
}

impl<'a> Target<'a> {
    pub fn existing(&self) -> Result<&'a BucketConfig> {
        self.config.ok_or_else(|| {
            Code::NoSuchBucket.because("the bucket does not exist; its name is the app's name")
        })
    }
}

/// `HOST[:PORT]` in lower case, without the port and a final dot.
pub(crate) fn host_name(authority: &str) -> String {
    let with_port = authority.rsplit_once(':');
    let with_port = with_port.filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    with_port.map_or(authority, |(host, _)| host).trim_end_matches('.').to_ascii_lowercase()
}
