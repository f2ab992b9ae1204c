//! Requests for the files of apps, as balancers ask them.

use std::sync::Arc;

use rung_cdn::{Cache, Request};
use rung_cdn_role::files::{Files, Found, Wanted};
use rung_edge::Edge;
use rung_lb::{CachedBody, CachedResponse, Looked};
use rung_static::{Content, Response};

/// What balancers ask before they ask an app.
pub fn edge(cache: &Arc<Cache>, files: &Arc<Files>) -> Arc<dyn rung_lb::Cache> {
    let (counted, files) = (Arc::clone(cache), Arc::clone(files));
    Edge::new(cache, move |request| file(&counted, &files, request))
}

fn file(cache: &Cache, files: &Files, request: &Request<'_>) -> Option<Looked> {
    let head_only = match request.method {
        b"GET" => false,
        b"HEAD" => true,
        _ => return None,
    };
    let (app, path, fields) = (request.app, request.path, request.fields);
    match files.look(&Wanted { app, path, head_only, fields }) {
        Found::Nothing => None,
        Found::Wait(turn) => Some(Looked::Load(turn)),
        Found::File(Response { head, body }) => {
            cache.served_file(body.size());
            let body = match body {
                Content::Memory(bytes) => CachedBody::Memory(bytes),
                Content::Disk(file, range) => CachedBody::File(file, range),
            };
            Some(Looked::File(CachedResponse { head, body }))
        }
    }
}
