//! Tests of what the real clients in `tests/clients` do not exercise.

mod http;
mod parsers;

use std::sync::Arc;

use rung_bucket::memory::MemoryBucket;

use crate::{BucketConfig, Site};

/// The secret key of the examples in the Amazon S3 API Reference.
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

fn config(name: &str, bucket: Arc<MemoryBucket>) -> BucketConfig {
    BucketConfig {
        name: name.to_owned(),
        secret: Some(SECRET.to_owned()),
        other_secrets: Vec::new(),
        bucket,
        public: vec!["public/".to_owned()],
        honor_private_acl: true,
        domains: vec![format!("files.{name}.test"), format!("next.{name}.test")],
        origins: vec![format!("{name}.test"), format!("*.{name}.example")],
        site: Some(Site { path: "/uploads".to_owned(), prefix: "media/".to_owned() }),
    }
}
