//! The operations of the API. Their callers have authorized the request.

pub mod acl;
pub mod bucket;
pub mod copy;
pub mod list;
pub mod multipart;
pub mod read;
pub mod write;

use rung_bucket::Bucket;

use crate::auth::Signature;
use crate::buckets::BucketConfig;
use crate::connection::RequestBody;
use crate::error::Result;
use crate::payload::Payload;
use crate::request::Request;

/// A request that the bucket's owner has signed.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub request: &'a Request,
    pub config: &'a BucketConfig,
    /// Empty for an operation on the bucket.
    pub key: &'a str,
    pub signature: &'a Signature<'a>,
}

impl<'a> Call<'a> {
    pub fn bucket(&self) -> &'a dyn Bucket {
        &*self.config.bucket
    }

    fn payload(&self, body: &'a mut RequestBody) -> Result<Payload<'a>> {
        Payload::new(self.request, self.signature, body)
    }

    /// The key and id of the multipart upload.
    fn upload(&self) -> (&'a str, &'a str) {
        (self.key, self.request.parameter("uploadId").unwrap_or_default())
    }
}
