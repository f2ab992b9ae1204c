//! The public routes to an app's bucket: `[files] domain`, and `[static]` in a shared directory.

use std::collections::BTreeSet;

use rung_bundle::Manifest;
use rung_bundle::manifest::Bucket;
use rung_proto::{Code, Failure};

use super::{AppRecord, State};

impl AppRecord {
    /// The host names of its bucket: `D` and `APP.D` for `[files] domain = D`. They include those
    /// of a release that is being deployed, whose release command already uses them, and never a
    /// name on which the app itself is served.
    pub fn bucket_hosts(&self) -> Vec<String> {
        let buckets = self.active_manifests().filter_map(Manifest::local_bucket);
        let hosts: BTreeSet<String> =
            buckets.flat_map(|bucket| hosts_of(&self.name, bucket)).collect();
        if hosts.is_empty() {
            return Vec::new();
        }
        let site = self.site_hosts();
        hosts.into_iter().filter(|host| !site.contains(host)).collect()
    }

    /// The values of `[files] domain` behind [`Self::bucket_hosts`].
    pub fn bucket_domains(&self) -> Vec<String> {
        let domains = self.active_manifests().filter_map(|it| it.local_bucket()?.domain.clone());
        domains.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The host names of the app itself, some with `*.`: the origins that CORS allows.
    pub fn site_hosts(&self) -> Vec<String> {
        self.manifest().map(Manifest::hosts).unwrap_or_default()
    }

    /// Set if `[static] dir` is in a shared directory: the URL path without a final slash, and the
    /// key prefix with one.
    pub fn shared_static(&self) -> Option<(String, String)> {
        let manifest = self.manifest()?;
        let files = manifest.files.as_ref()?;
        let is_shared = manifest.local_bucket()?.shares(&files.dir);
        is_shared.then(|| (files.path.clone(), Bucket::prefix_of(&files.dir)))
    }

    /// The manifests of the releases that run, and of the newest, which may be about to.
    pub(crate) fn active_manifests(&self) -> impl Iterator<Item = &Manifest> {
        let newest = self.releases.keys().next_back().copied();
        (self.releases.iter())
            .filter(move |(number, _)| self.runs(**number) || newest == Some(**number))
            .map(|(_, release)| &release.manifest)
    }
}

impl State {
    /// Checks that a release shares no host name between a bucket and anything else. Uploaded
    /// HTML would otherwise run scripts on another app's origin. An exact name wins over a wildcard,
    /// so those do not conflict.
    ///
    /// # Errors
    /// Names the host and the app that has it.
    pub fn refuse_bucket_host_conflicts(
        &self,
        app: &str,
        manifest: &Manifest,
    ) -> Result<(), Failure> {
        let site = manifest.hosts();
        let bucket = manifest.local_bucket().map(|it| hosts_of(app, it)).unwrap_or_default();
        if let Some(host) = bucket.iter().find(|host| site.contains(host)) {
            return Err(conflict(host, &format!("the app {app}"))
                .because("a bucket is served on both `[files] domain` and APP.DOMAIN"));
        }
        for host in &bucket {
            if let Some(owner) = self.app_of_domain(host) {
                return Err(conflict(host, &format!("the app {}", owner.name)));
            }
        }
        for other in self.apps.values().filter(|other| other.name != app) {
            let its_bucket = other.bucket_hosts();
            if let Some(host) =
                its_bucket.iter().find(|it| site.contains(it) || bucket.contains(it))
            {
                return Err(conflict(host, &format!("the bucket of the app {}", other.name)));
            }
            let is_its_site =
                |host: &&String| other.active_manifests().any(|it| it.hosts().contains(host));
            if let Some(host) = bucket.iter().find(is_its_site) {
                return Err(conflict(host, &format!("the app {}", other.name)));
            }
        }
        Ok(())
    }
}

/// The path-style and the virtual-hosted-style name.
fn hosts_of(app: &str, bucket: &Bucket) -> Vec<String> {
    bucket.domain.iter().flat_map(|domain| [domain.clone(), format!("{app}.{domain}")]).collect()
}

fn conflict(host: &str, owner: &str) -> Failure {
    Failure::new(Code::AlreadyExists, format!("the domain {host} belongs to {owner}"))
        .next("choose another `domain` or `[files] domain` in rung.toml")
}

#[cfg(test)]
mod tests {
    use rung_proto::Digest;

    use super::*;
    use crate::state::ReleaseRecord;

    fn manifest(name: &str, domains: &str, sections: &str) -> Manifest {
        let text = format!("name='{name}'\ndomain={domains}\n[web]\ncommand='x'\n{sections}");
        rung_bundle::parse_manifest(&text).unwrap()
    }

    /// An app with these releases, numbered from 1.
    fn app(current: Option<u32>, manifests: Vec<Manifest>) -> AppRecord {
        let name = manifests[0].name.clone();
        let releases =
            manifests.into_iter().map(|it| ReleaseRecord::new(Digest([1; 32]), 1, it, 1));
        AppRecord { name, current, releases: (1..).zip(releases).collect(), ..AppRecord::default() }
    }

    fn shop(sections: &str) -> Manifest {
        manifest("shop", "'shop.test'", sections)
    }

    #[test]
    fn a_bucket_has_its_hosts_from_the_start_of_a_deploy() {
        let (old, new) = (shop("[files]\ndomain='a.test'"), shop("[files]\ndomain='b.test'"));
        assert_eq!(app(None, vec![old.clone()]).bucket_hosts(), ["a.test", "shop.a.test"]);
        let both = vec![old, new];
        let during = app(Some(1), both.clone()).bucket_hosts();
        assert_eq!(during, ["a.test", "b.test", "shop.a.test", "shop.b.test"]);
        assert_eq!(app(Some(1), both.clone()).bucket_domains(), ["a.test", "b.test"]);
        assert_eq!(app(Some(2), both).bucket_hosts(), ["b.test", "shop.b.test"]);
        assert_eq!(app(Some(1), vec![shop("[files]")]).bucket_hosts(), [""; 0]);
    }

    #[test]
    fn a_host_of_the_app_is_never_one_of_its_bucket() {
        let releases = vec![manifest("shop", "'a.test'", ""), shop("[files]\ndomain='a.test'")];
        assert_eq!(app(Some(1), releases).bucket_hosts(), ["shop.a.test"]);
    }

    #[test]
    fn only_the_quota_outlives_a_files_section() {
        let old = shop("[files]\ndomain='a.test'\npublic=['media/']\nquota='1GB'");
        for sections in ["", "[files]\nendpoint='https://s3.test'"] {
            let app = app(Some(2), vec![old.clone(), shop(sections)]);
            assert!(app.bucket().is_none() && app.bucket_hosts().is_empty());
            assert!(app.bucket_quota().is_some());
        }
    }

    #[test]
    fn static_files_come_from_the_bucket_only_within_a_shared_directory() {
        let shared = |dir: &str| {
            let sections = format!("[files]\ndirs=['media']\n[static]\ndir='{dir}'\npath='/m/'");
            app(Some(1), vec![shop(&sections)]).shared_static()
        };
        assert_eq!(shared("media"), Some(("/m".to_owned(), "media/".to_owned())));
        assert_eq!(shared("media/img"), Some(("/m".to_owned(), "media/img/".to_owned())));
        assert_eq!(shared("media2"), None);
    }

    #[test]
    fn a_bucket_shares_no_host_with_another_app_or_bucket() {
        let domains = "['shop.test', '*.shops.test', 'blog.cloud.test']";
        let shop = manifest("shop", domains, "[files]\ndomain='files.store.test'");
        let mut state = State::default();
        state.apps.insert("shop".to_owned(), app(Some(1), vec![shop.clone()]));
        assert_eq!(state.refuse_bucket_host_conflicts("shop", &shop), Ok(()));
        let check = |domains: &str, bucket: &str| {
            let blog = manifest("blog", domains, &format!("[files]\ndomain='{bucket}'"));
            state.refuse_bucket_host_conflicts("blog", &blog).map_err(|failure| failure.code)
        };
        assert_eq!(check("['blog.test', '*.blog.test']", "files.blog.test"), Ok(()));
        assert_eq!(check("'blog.test'", "a.b.shops.test"), Ok(()));
        assert_eq!(check("'blog.test'", "files.shops.test"), Ok(()));
        assert_eq!(check("['blog.test', '*.store.test']", "free.test"), Ok(()));
        for (domains, bucket) in [
            ("'blog.test'", "shop.test"),
            ("'blog.test'", "www.shop.test"),
            ("'blog.test'", "cloud.test"),
            ("'blog.test'", "files.store.test"),
            ("'blog.test'", "shop.files.store.test"),
            ("'files.store.test'", "free.test"),
            ("'shop.files.store.test'", "free.test"),
            ("'blog.own.test'", "own.test"),
        ] {
            assert_eq!(check(domains, bucket), Err(Code::AlreadyExists), "{domains} {bucket}");
        }
    }
}
