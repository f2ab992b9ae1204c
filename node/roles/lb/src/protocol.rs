//! HTTP and the PROXY protocol: parsing, framing, and the headers and pages that Rung adds.

pub mod body;
pub(crate) mod buffer;
pub(crate) mod compress;
pub(crate) mod custom_pages;
pub(crate) mod date;
pub(crate) mod deadline;
pub(crate) mod error_page;
pub mod fields;
pub(crate) mod grpc;
pub mod head;
pub mod proxy_protocol;
pub(crate) mod proxy_stream;
pub(crate) mod random;
pub mod request_head;
pub(crate) mod request_id;
pub mod response_head;
pub(crate) mod rewrite;
pub(crate) mod sticky;
