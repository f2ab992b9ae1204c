//! The load balancer's cookies: one binds a client to an instance, and one marks a visit.

use rung_proto::InstanceId;

use crate::protocol::fields::FieldKind;
use crate::protocol::request_head::RequestHead;

/// The cookie that binds a client to an instance.
const STICKY_COOKIE: &[u8] = b"rung_instance=";
/// Distinguishes the visitors behind one address during an overload.
const VISIT_COOKIE: &[u8] = b"rung_visit=";

/// The instance that the client's cookie names.
pub(crate) fn sticky_instance(request: &RequestHead) -> Option<InstanceId> {
    number(request, STICKY_COOKIE).map(InstanceId)
}

pub(crate) fn visit_cookie(request: &RequestHead) -> Option<u64> {
    request.visit.or_else(|| number(request, VISIT_COOKIE))
}

/// The visit, if a `Cookie` field holds nothing else.
pub(crate) fn sole_visit_cookie(field: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(field.strip_prefix(VISIT_COOKIE)?).ok()?, 16).ok()
}

pub(crate) fn new_visit_cookie(visit: u64) -> String {
    format!("rung_visit={visit:x}; Max-Age=600; Path=/; HttpOnly; SameSite=Lax")
}

fn number(request: &RequestHead, cookie: &[u8]) -> Option<u64> {
    request
        .fields
        .iter()
        .filter(|field| field.kind == FieldKind::Cookie)
        .flat_map(|field| request.bytes(field.value).split(|byte| *byte == b';'))
        .find_map(|pair| {
            let value = pair.trim_ascii().strip_prefix(cookie)?;
            let text = std::str::from_utf8(value).ok()?;
            u64::from_str_radix(text, 16).ok()
        })
}

/// The cookie that binds a client to `instance`.
pub(crate) fn sticky_cookie(instance: InstanceId) -> String {
    format!("rung_instance={:x}; Path=/; HttpOnly; SameSite=Lax", instance.0)
}
