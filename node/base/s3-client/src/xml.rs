//! The XML responses of an S3 service.

use percent_encoding::percent_decode_str;
use quick_xml::events::Event;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{ErrorKind, S3Error};

/// One page of a listing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    pub objects: Vec<ListedObject>,
    /// Common prefixes, each with its trailing `/`.
    pub folders: Vec<String>,
    /// The continuation token, unless this is the last page.
    pub next: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedObject {
    pub key: String,
    pub size: u64,
    /// RFC 3339.
    #[serde(default)]
    pub last_modified: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListBucketResult {
    contents: Vec<ListedObject>,
    common_prefixes: Vec<CommonPrefix>,
    is_truncated: bool,
    next_continuation_token: Option<String>,
    encoding_type: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CommonPrefix {
    prefix: String,
}

impl Page {
    pub fn parse(body: &[u8]) -> Result<Self, S3Error> {
        let result: ListBucketResult = parse("ListBucketResult", body)?;
        let next =
            result.next_continuation_token.filter(|it| result.is_truncated && !it.is_empty());
        if result.is_truncated && next.is_none() {
            return Err(invalid("a truncated listing has no continuation token"));
        }
        let mut objects = result.contents;
        let mut folders: Vec<_> = result.common_prefixes.into_iter().map(|it| it.prefix).collect();
        if result.encoding_type == "url" {
            for key in objects.iter_mut().map(|object| &mut object.key).chain(&mut folders) {
                let spaced = key.replace('+', " ");
                *key = percent_decode_str(&spaced).decode_utf8().map_err(invalid)?.into_owned();
            }
        }
        Ok(Self { objects, folders, next })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ErrorResponse {
    pub code: String,
    pub message: String,
    pub region: Option<String>,
}

impl ErrorResponse {
    pub fn parse(body: &[u8]) -> Option<Self> {
        parse("Error", body).ok()
    }
}

/// The id in the response to CreateMultipartUpload.
pub fn upload_id(body: &[u8]) -> Result<String, S3Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Initiated {
        upload_id: String,
    }
    let id = parse::<Initiated>("InitiateMultipartUploadResult", body)?.upload_id;
    if id.is_empty() { Err(invalid("the upload id is empty")) } else { Ok(id) }
}

/// Checks the response to CompleteMultipartUpload.
pub fn completed(body: &[u8]) -> Result<(), S3Error> {
    #[derive(Deserialize)]
    struct Completed {}
    parse::<Completed>("CompleteMultipartUploadResult", body).map(drop)
}

/// Whether the response to GetObjectAcl lets everyone read.
pub fn is_public_read(body: &[u8]) -> Result<bool, S3Error> {
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Policy {
        access_control_list: Grants,
    }
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Grants {
        grant: Vec<Grant>,
    }
    #[derive(Default, Deserialize)]
    #[serde(default, rename_all = "PascalCase")]
    struct Grant {
        grantee: Grantee,
        permission: String,
    }
    #[derive(Default, Deserialize)]
    struct Grantee {
        #[serde(default, rename = "URI")]
        uri: String,
    }
    let grants = parse::<Policy>("AccessControlPolicy", body)?.access_control_list.grant;
    Ok(grants.iter().any(|it| {
        it.grantee.uri.ends_with("/global/AllUsers")
            && matches!(it.permission.as_str(), "READ" | "FULL_CONTROL")
    }))
}

fn parse<T: DeserializeOwned>(root: &str, body: &[u8]) -> Result<T, S3Error> {
    let text = std::str::from_utf8(body).map_err(invalid)?.trim_start();
    let mut reader = quick_xml::Reader::from_str(text);
    loop {
        match reader.read_event().map_err(invalid)? {
            Event::Start(tag) | Event::Empty(tag) if tag.local_name().as_ref() == root => {
                return quick_xml::de::from_str(text).map_err(invalid);
            }
            Event::Decl(_) | Event::Comment(_) | Event::Text(_) => {}
            _ => return Err(invalid(format_args!("expected <{root}>"))),
        }
    }
}

fn invalid(detail: impl std::fmt::Display) -> S3Error {
    S3Error::new(ErrorKind::Protocol, detail)
}
