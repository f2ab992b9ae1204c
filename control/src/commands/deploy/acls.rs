//! Stops a deploy whose default for `[files] honor_private_acl` could hide files that are meant to
//! be public.

use std::path::Path;

use rung_api::endpoints::FindPrivateObjects;
use rung_bundle::Manifest;
use rung_bundle::build::{Folder, Source};
use rung_bundle::manifest::Bucket;
use rung_proto::{Code, Failure};

use crate::client::Client;
use crate::render::files::escape;

const FLYSYSTEM: &str = "league/flysystem-aws-s3-v3";

pub async fn check(client: &Client, folder: &Path, manifest: &Manifest) -> Result<(), Failure> {
    let bucket = manifest.local_bucket().filter(|it| it.honor_private_acl.is_none());
    let Some(bucket) = bucket else { return Ok(()) };
    let refuse = |why: String| {
        let what = format!("rung.toml must set `[files] honor_private_acl` for {}", manifest.name);
        Err(Failure::new(Code::Precondition, what).because(why).next(
            "set it to true to require a signature for objects with a private ACL, or to false to \
             serve them to everyone",
        ))
    };
    if !bucket.public.is_empty() && uses_flysystem(folder) {
        return refuse("Flysystem marks even public uploads private, unless told otherwise".into());
    }
    let site = manifest.files.iter().filter(|it| bucket.shares(&it.dir));
    let mut prefixes = bucket.public.clone();
    prefixes.extend(site.map(|it| Bucket::prefix_of(&it.dir)));
    if prefixes.is_empty() {
        return Ok(());
    }
    match client.call(FindPrivateObjects::new(&manifest.name), &prefixes).await {
        Ok(Some(prefix)) => refuse(format!(
            "objects below \"{}\" may have a private ACL, which has not been honored so far",
            escape(&prefix)
        )),
        // An older node lacks the endpoint, and the deploy itself reports a missing right.
        Err(it) if matches!(it.code, Code::NotFound | Code::Usage | Code::Forbidden) => Ok(()),
        result => result.map(drop),
    }
}

fn uses_flysystem(folder: &Path) -> bool {
    let json =
        |name| (&Folder(folder) as &dyn Source).json(name).ok().flatten().unwrap_or_default();
    let lock = json("composer.lock");
    json("composer.json")["require"][FLYSYSTEM].is_string()
        || lock["packages"].as_array().into_iter().flatten().any(|it| it["name"] == FLYSYSTEM)
}
