//! Operations on the bucket itself, which `rung.toml` creates and configures.

use http::StatusCode;
use http::header::LOCATION;

use super::Call;
use crate::buckets::BucketConfig;
use crate::connection::RequestBody;
use crate::error::Result;
use crate::response::{Response, SetHeader, empty};
use crate::xml::Document;

const REGION: &str = "rung";

pub fn list_buckets(owner: &BucketConfig) -> Response {
    let mut document = Document::new("ListAllMyBucketsResult");
    document.account("Owner", &owner.name).element("Buckets", |buckets| {
        buckets.element("Bucket", |bucket| {
            // Clients require a date, and a bucket does not record one.
            bucket.text("Name", &owner.name).time("CreationDate", 0);
        });
    });
    document.response()
}

pub fn head() -> Response {
    let mut response = empty(StatusCode::OK);
    response.set_static("x-amz-bucket-region", REGION);
    response
}

pub fn location() -> Response {
    let mut document = Document::new("LocationConstraint");
    document.markup(REGION);
    document.response()
}

/// Reports that versioning was never enabled. rclone checks that before it purges a prefix.
pub fn versioning() -> Response {
    Document::new("VersioningConfiguration").response()
}

/// The bucket exists already, but some clients create it before every upload.
pub async fn create(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    call.payload(body)?.collect().await?;
    let mut response = empty(StatusCode::OK);
    response.set(LOCATION, &format!("/{}", call.config.name));
    Ok(response)
}
