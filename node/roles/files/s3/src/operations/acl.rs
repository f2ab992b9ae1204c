//! ACLs. `[files] public` decides which objects are public, and a private ACL can exempt one.

use http::StatusCode;
use rung_bucket::{Attributes, BucketError, FileId, FileWrite, Object};

use super::Call;
use crate::connection::RequestBody;
use crate::error::{Code, Result, S3Error};
use crate::response::{Response, empty};
use crate::xml::{Document, Element};

pub const HEADER: &str = "x-amz-acl";
pub const ATTRIBUTE: &str = "rung-acl";
const PRIVATE: &str = "private";
const ALL_USERS: &str = "http://acs.amazonaws.com/groups/global/AllUsers";
const GRANT: &str = "<Grant><Grantee xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" ";

/// Records the canned ACL of an upload even if it is not honored now, so that enabling
/// `honor_private_acl` also protects existing objects.
pub fn record(canned: Option<&str>, attributes: &mut Attributes) {
    match canned {
        None | Some("") => {}
        Some("public-read" | "public-read-write") => drop(attributes.remove(ATTRIBUTE)),
        Some(_) => drop(attributes.insert(ATTRIBUTE.to_owned(), PRIVATE.to_owned())),
    }
}

/// Whether an object has a private ACL.
pub fn is_private(object: &Object) -> bool {
    object.attributes.get(ATTRIBUTE).is_some_and(|acl| acl == PRIVATE)
}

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

/// Succeeds only if the object then has the requested visibility, so that no app believes that it
/// has hidden a public object.
pub async fn put(call: Call<'_>, body: &mut RequestBody) -> Result<Response> {
    let body = call.payload(body)?.collect().await?;
    let wants_public = match call.request.header(HEADER) {
        Some("public-read") => true,
        Some("private" | "bucket-owner-read" | "bucket-owner-full-control") => false,
        Some(other) => return Err(S3Error::not_implemented(&format!("the ACL `{other}`"))),
        None => parse_policy(&body, &call.config.name)?,
    };
    let object = call.bucket().head(call.key).await?.ok_or(BucketError::NoSuchKey)?;
    let refuse = |why| Err(Code::AccessControlListNotSupported.because(why));
    match (wants_public, call.config.is_public(call.key)) {
        (true, false) => return refuse("only keys below a prefix in `[files] public` are public"),
        (false, true) if !call.config.honor_private_acl => {
            return refuse("the key has a public prefix; set `[files] honor_private_acl = true`");
        }
        _ => {}
    }
    if wants_public == is_private(&object) {
        let acl = if wants_public { "public-read" } else { PRIVATE };
        let attributes = [(ATTRIBUTE.to_owned(), acl.to_owned())].into();
        let file = FileId { version: object.version, key: object.key };
        call.bucket().write_file(FileWrite::append(file, attributes), None).await?;
    }
    Ok(empty(StatusCode::OK))
}

async fn is_public(call: Call<'_>) -> Result<bool> {
    let object = call.bucket().head(call.key).await?.ok_or(BucketError::NoSuchKey)?;
    Ok(call.config.is_public(call.key) && !(call.config.honor_private_acl && is_private(&object)))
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
