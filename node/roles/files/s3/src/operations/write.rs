//! PutObject, DeleteObject and DeleteObjects.

use http::StatusCode;
use http::header::ETAG;
use rung_bucket::{Condition, MAX_PAGE, NewObject};

use super::{Call, acl};
use crate::checksum::Checksum;
use crate::connection::RequestBody;
use crate::error::{Result, S3Error};
use crate::response::{Response, SetHeader, empty, quoted};
use crate::route::check_key;
use crate::xml::{self, Document, Element};
use crate::{attributes, conditions};

pub async fn put(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    let mut attributes = attributes::from_headers(&call.request.headers)?;
    acl::record(call.request.header(acl::HEADER), &mut attributes);
    let condition = conditions::of_write(call.request)?;
    let (content, checksum) = call.payload(body)?.stage(call.bucket()).await?;
    attributes::add_checksum(&mut attributes, &content, checksum.as_ref());
    let object = NewObject { attributes, condition, ..NewObject::new(call.key) };
    let object = call.bucket().put(object, content).await?;
    Ok(stored(&object.etag, checksum))
}

/// The response to the upload of an object or part.
pub fn stored(etag: &str, checksum: Option<Checksum>) -> Response {
    let mut response = empty(StatusCode::OK);
    response.set(ETAG, &quoted(etag));
    if let Some(Checksum { name, value }) = checksum {
        attributes::set_named(&mut response, &name, &value);
    }
    response
}

pub async fn delete(call: Call<'_>) -> Result<Response> {
    let condition = conditions::of_write(call.request)?;
    call.bucket().delete(vec![call.key.to_owned()], condition).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub async fn delete_many(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    let (keys, is_quiet) = parse_delete(&call.payload(body)?.collect().await?)?;
    let mut document = Document::new("DeleteResult");
    for key in keys.iter().filter(|_| !is_quiet) {
        document.element("Deleted", |deleted| {
            deleted.text("Key", key);
        });
    }
    call.bucket().delete(keys, Condition::Any).await?;
    Ok(document.response())
}

/// Returns the keys, and whether the response omits them.
pub fn parse_delete(bytes: &[u8]) -> Result<(Vec<String>, bool)> {
    let root = Element::parse(bytes, "Delete")?;
    let keys = root.all("Object").map(|object| {
        let has = |name: &str| object.text_of(name).is_some();
        if ["ETag", "LastModifiedTime", "Size"].into_iter().any(has)
            || object.text_of("VersionId").is_some_and(|id| !matches!(id, "" | "null"))
        {
            return Err(S3Error::not_implemented("versions and conditions in DeleteObjects"));
        }
        let key = object.text_of("Key").ok_or_else(|| xml::malformed("an object has no key"))?;
        check_key(key).map(|()| key.to_owned())
    });
    let keys = keys.collect::<Result<Vec<_>>>()?;
    if !(1..=MAX_PAGE).contains(&keys.len()) {
        return Err(xml::malformed("expected 1 to 1,000 objects"));
    }
    Ok((keys, root.text_of("Quiet").is_some_and(|quiet| quiet.trim() == "true")))
}
