//! An app's own pages for the errors that the load balancer reports.

use bytes::Bytes;

use crate::protocol::error_page::{ErrorPage, MAINTENANCE};

/// The errors for which a page is served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageKind {
    Status(u16),
    /// Maintenance mode. Without this page, the one for 503 is served.
    Maintenance,
    /// 429 and server errors that have no page of their own.
    Default,
}

/// One page. Clones share the body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CustomPage {
    pub kind: PageKind,
    pub content_type: &'static str,
    pub body: Bytes,
}

/// The page for `error`. A client that prefers JSON is never sent another format.
pub(crate) fn find<'a>(
    pages: &'a [CustomPage],
    error: &ErrorPage,
    prefers_json: bool,
) -> Option<&'a CustomPage> {
    let kinds = [
        (*error == MAINTENANCE).then_some(PageKind::Maintenance),
        Some(PageKind::Status(error.status)),
        matches!(error.status, 429 | 500..).then_some(PageKind::Default),
    ];
    let page = kinds.into_iter().flatten().find_map(|kind| pages.iter().find(|it| it.kind == kind));
    page.filter(|page| !prefers_json || page.content_type.starts_with("application/json"))
}
