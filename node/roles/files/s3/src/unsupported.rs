//! Features of S3 that are refused, because ignoring them would do something else than requested.

use http::HeaderMap;

use crate::error::{Result, S3Error};
use crate::request::Request;

const SUBRESOURCES: [&str; 33] = [
    "abac",
    "accelerate",
    "analytics",
    "attributes",
    "cors",
    "encryption",
    "intelligent-tiering",
    "inventory",
    "legal-hold",
    "lifecycle",
    "logging",
    "metadataConfiguration",
    "metadataInventoryTable",
    "metadataJournalTable",
    "metadataTable",
    "metrics",
    "notification",
    "object-lock",
    "ownershipControls",
    "policy",
    "policyStatus",
    "publicAccessBlock",
    "renameObject",
    "replication",
    "requestPayment",
    "restore",
    "retention",
    "select",
    "session",
    "torrent",
    "versionId",
    "versions",
    "website",
];

/// Prefixes of header names after `x-amz-`, each with the value that requests nothing.
const HEADERS: [(&str, &str); 11] = [
    ("bucket-object-lock-enabled", "false"),
    ("copy-source-server-side-encryption", ""),
    ("grant-", ""),
    ("if-match-", ""),
    ("object-lock-legal-hold", "OFF"),
    ("object-lock-", ""),
    ("rename-source", ""),
    ("server-side-encryption", ""),
    ("storage-class", "STANDARD"),
    ("website-redirect-location", ""),
    ("write-offset-bytes", ""),
];

pub fn check(request: &Request) -> Result<()> {
    for (name, value) in &request.query {
        // Without versioning, every object has the version `null`.
        if SUBRESOURCES.contains(&name.as_str()) && (name != "versionId" || value != "null") {
            return Err(S3Error::not_implemented(&format!("the subresource `{name}`")));
        }
    }
    check_headers(&request.headers)
}

pub fn check_headers(headers: &HeaderMap) -> Result<()> {
    for (name, value) in headers {
        let Some(feature) = name.as_str().strip_prefix("x-amz-") else { continue };
        let neutral = HEADERS.iter().find(|(prefix, _)| feature.starts_with(prefix));
        let neutral = neutral.map(|(_, value)| *value).or((feature == "tagging").then_some(""));
        if neutral.is_some_and(|it| !value.as_bytes().eq_ignore_ascii_case(it.as_bytes())) {
            return Err(S3Error::not_implemented(&format!("the header {name}")));
        }
    }
    Ok(())
}
