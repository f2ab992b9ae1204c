//! ACLs. They are not stored: `[files] public` alone decides which objects are public.

use http::StatusCode;
use rung_bucket::BucketError;

use super::Call;
use crate::connection::RequestBody;
use crate::error::{Code, Result, S3Error};
use crate::response::{Response, empty};
use crate::xml::{Document, Element};

const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const GRANT: &str = "<Grant><Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" ";

pub async fn get(call: Call<'_>) -> Result<Response> {
    let is_public = !call.key.is_empty() && is_public(call).await?;
    let app = &call.config.name;
    let mut document = Document::new("AccessControlPolicy");
    document.account("Owner", app).element("AccessControlList", |list| {
        list.markup(GRANT).markup("xsi:type=\"CanonicalUser\">").text("ID", app);
        list.markup("</Grantee><Permission>FULL_CONTROL</Permission></Grant>");
        if is_public {
            list.markup(GRANT).markup("xsi:type=\"Group\">").text("URI", ALL_USERS);
            list.markup("</Grantee><Permission>READ</Permission></Grant>");
        }
    });
    Ok(document.response())
}

/// Succeeds if the object already has the requested visibility, so that no app believes that it
/// has hidden a public object.
pub async fn put(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    let body = call.payload(body)?.collect().await?;
    let wants_public = match call.request.header("x-amz-acl") {
        Some("public-read") => true,
        Some("private" | "bucket-owner-read" | "bucket-owner-full-control") => false,
        Some(other) => return Err(S3Error::not_implemented(&format!("the ACL `{other}`"))),
        None => parse_policy(&body, &call.config.name)?,
    };
    if wants_public != is_public(call).await? {
        return Err(Code::AccessControlListNotSupported.because(
            "only `[files] public` in rung.toml decides which objects are public; change it, or \
             copy the object to another prefix",
        ));
    }
    Ok(empty(StatusCode::OK))
}

async fn is_public(call: Call<'_>) -> Result<bool> {
    call.bucket().head(call.key).await?.ok_or(BucketError::NoSuchKey)?;
    Ok(call.config.is_public(call.key))
}

/// Returns whether the policy lets everyone read.
pub fn parse_policy(bytes: &[u8], owner: &str) -> Result<bool> {
    let root = Element::parse(bytes, "AccessControlPolicy")?;
    let mut is_public = false;
    for grant in root.all("AccessControlList").flat_map(|list| list.all("Grant")) {
        let grantee = |name| grant.all("Grantee").next().and_then(|it| it.text_of(name));
        if grantee("URI") == Some(ALL_USERS) && grant.text_of("Permission") == Some("READ") {
            is_public = true;
        } else if grantee("ID") != Some(owner) {
            return Err(S3Error::not_implemented("grants to other accounts"));
        }
    }
    Ok(is_public)
}
