//! A response on its way from the app, which may be stored.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use crate::cache::{Cache, other_scheme, owner};
use crate::conditional::{Part, SELECTORS};
use crate::fields::{Field, has};
use crate::freshness::{Freshness, Use};
use crate::incoming::Incoming;
use crate::live::{LiveBody, Mode};
use crate::object::{Answer, Content, Judged, Object, Opened, Outcome};
use crate::probes::REFUSED_MS;
use crate::storable::{Policy, is_personal, is_specific_to_request, storable};
use crate::turns::Mine;
use crate::vary::Variant;

/// The head of a response.
#[derive(Clone, Copy, Debug)]
pub struct Response<'a> {
    pub status: u16,
    pub reason: &'a [u8],
    pub fields: &'a [Field<'a>],
    /// How long its body says to be.
    pub length: Option<u64>,
}

/// Changes to the header fields of a request. Its method never changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rewrite {
    pub remove: &'static [&'static str],
    pub add: Vec<(&'static str, Vec<u8>)>,
}

/// What to do with the app's response.
#[derive(Debug)]
pub enum Verdict {
    /// Forward it to the client. The cache needs no more of it.
    Forward,
    /// Discard it, and send this stored response instead.
    Replace(Answer),
    /// Pass its body to [`Fill::data`], and send this response, which reads from the fill.
    Consume(Answer),
}

/// Why a request goes to the app.
pub(crate) enum Purpose {
    Miss,
    /// A range request for a response that is known to be cacheable fetches all of it.
    Widen,
    /// This stored response is stale.
    Revalidate(Opened),
    /// The request may change the resource at its URL.
    Invalidate,
}

/// Receives a response. Dropping it stores nothing, releases the requests that wait for it, and
/// aborts the responses that read from it.
pub struct Fill {
    pub(crate) cache: Arc<Cache>,
    pub(crate) key: Box<[u8]>,
    pub(crate) purpose: Purpose,
    pub(crate) turn: Option<Mine>,
    pub(crate) epoch: u64,
    pub(crate) asked_ms: u64,
    pub(crate) head_only: bool,
    /// The client's range and conditions, which a [`Rewrite`] may hide from the app.
    pub(crate) selectors: Vec<(&'static str, Vec<u8>)>,
    /// For a probe, the status that clients with credentials got.
    pub(crate) probes_for: Option<u16>,
    pub(crate) incoming: Option<Incoming>,
}

/// Copies the fields that select what a client gets of a stored response.
pub(crate) fn selectors(request: &[Field<'_>]) -> Vec<(&'static str, Vec<u8>)> {
    let copy = |field: &Field<'_>| {
        let name = SELECTORS.iter().find(|name| field.0.eq_ignore_ascii_case(name.as_bytes()))?;
        Some((*name, field.1.to_vec()))
    };
    request.iter().filter_map(copy).collect()
}

impl Fill {
    /// How the request must differ from the client's.
    pub fn rewrite(&self) -> Option<Rewrite> {
        match &self.purpose {
            Purpose::Widen => Some(Rewrite { remove: &["range", "if-range"], add: Vec::new() }),
            Purpose::Revalidate(stale) => {
                let known = stale.object.validators();
                let tag = known.etag.map(|etag| ("if-none-match", etag.to_vec()));
                let date = known.last_modified.map(|date| ("if-modified-since", date.to_vec()));
                let add: Vec<_> = tag.into_iter().chain(date).collect();
                let remove = &["if-none-match", "if-modified-since"];
                (!add.is_empty()).then_some(Rewrite { remove, add })
            }
            Purpose::Miss | Purpose::Invalidate => None,
        }
    }

    /// Takes the head of the response to `request`, as it was sent to the app.
    pub fn head(&mut self, request: &[Field<'_>], response: &Response<'_>, now_ms: u64) -> Verdict {
        let verdict = self.decide(request, response, now_ms);
        self.turn = None;
        verdict
    }

    fn decide(&mut self, request: &[Field<'_>], response: &Response<'_>, now_ms: u64) -> Verdict {
        if matches!(self.purpose, Purpose::Invalidate) {
            if response.status < 400 {
                self.cache.store.remove(&self.key);
                self.cache.store.remove(&other_scheme(&self.key));
            }
            return Verdict::Forward;
        }
        // A stored response lifts this again. After a purge, none can be stored.
        if self.probes_for.is_some()
            && response.status < 500
            && self.cache.store.epoch() == self.epoch
        {
            self.cache.probes.postpone(&self.key, now_ms + REFUSED_MS);
        }
        let stored = match response.status {
            304 if self.rewrite().is_some() => self.revalidated(request, response, now_ms),
            500.. => self.fail(now_ms),
            _ => None,
        };
        if let Some(answer) = stored {
            return Verdict::Replace(answer);
        }
        // The resource is no longer public, so its stale response must not be served either.
        if let (401 | 403, Purpose::Revalidate(stale)) = (response.status, &self.purpose)
            && !is_personal(request)
        {
            self.cache.store.supersede(&self.key, &stale.object.variant);
        }
        if self.head_only || is_specific_to_request(response.status) {
            return Verdict::Forward;
        }
        let judged = self.judge(request, response.status, response.fields, now_ms);
        // A redirect to the login page must not replace the page that members get.
        let answer = match judged.filter(|_| self.probes_for.is_none_or(|it| it == response.status))
        {
            Some(judged) => self.store(request, response, judged, now_ms),
            None => {
                // An error says nothing about the URL.
                if response.status < 500 {
                    self.refuse(request);
                }
                None
            }
        };
        answer.or_else(|| self.relay(response, now_ms)).map_or(Verdict::Forward, Verdict::Consume)
    }

    /// Records that the response is not cacheable, so that later requests do not wait for each
    /// other. Anonymous clients may still get a cacheable one if `request` has credentials.
    fn refuse(&self, request: &[Field<'_>]) {
        if !is_personal(request) {
            self.cache.store.pass(&self.key);
        } else if let Purpose::Revalidate(stale) = &self.purpose {
            self.cache.store.supersede(&self.key, &stale.object.variant);
        }
    }

    fn judge(
        &self,
        request: &[Field<'_>],
        status: u16,
        fields: &[Field<'_>],
        now_ms: u64,
    ) -> Option<Judged> {
        let (app, policy) = owner(&self.key);
        let under =
            |policy, request: &[Field<'_>]| storable(policy, request, status, fields, now_ms).ok();
        // No request or policy permits more than these.
        under(Policy::Full, &[])?;
        let variant = Variant::of(request, fields)?;
        let Some((lifetime, shared)) = under(policy, request) else {
            if under(policy, &[]).is_some_and(|(_, shared)| shared) {
                self.cache.probes.suggest(&self.key, if status == 206 { 200 } else { status });
            } else if under(Policy::Full, request).is_some() {
                *self.cache.totals.declined().entry(app.to_owned()).or_default() += 1;
            }
            return None;
        };
        let freshness = Freshness::of(lifetime, fields, self.asked_ms, now_ms);
        Some(Judged { variant, shared, freshness })
    }

    /// Clients with credentials need no further probe once they can use the stored `object`.
    fn end_probing(&self, object: &Object, now_ms: u64) {
        if object.shared && object.freshness().good_for(now_ms) == Use::Fresh {
            self.cache.probes.forget(&self.key);
        }
    }

    fn selectors(&self) -> Vec<Field<'_>> {
        self.selectors.iter().map(|(name, value)| (name.as_bytes(), &value[..])).collect()
    }

    fn answer(&self, opened: &Opened, outcome: Outcome, now_ms: u64) -> Option<Answer> {
        let selection = opened.object.select(&self.selectors(), self.head_only)?;
        opened.object.answer(opened.file.as_ref(), selection, outcome, now_ms)
    }

    /// Starts to store a cacheable response. Returns the client's view of it.
    fn store(
        &mut self,
        request: &[Field<'_>],
        response: &Response<'_>,
        judged: Judged,
        now_ms: u64,
    ) -> Option<Answer> {
        let mut usage = Arc::default();
        if let Purpose::Revalidate(stale) = &self.purpose {
            usage = Arc::clone(&stale.object.usage);
            // Otherwise it is served until its successor is complete, as far as it may be.
            if response.status == 206 || judged.variant != stale.object.variant {
                self.cache.store.supersede(&self.key, &stale.object.variant);
            }
        }
        let (response, part) = match response.status {
            // A response to `If-Range` may omit the fields that the client already has.
            206 if has(request, "if-range") => return None,
            206 => {
                let part = Part::of(response)?;
                let length = Some(part.range.end - part.range.start);
                let is_complete = length == Some(part.total);
                let response = Response { status: 200, reason: b"OK", length, ..*response };
                (response, (!is_complete).then_some(part))
            }
            _ => (*response, None),
        };
        let content = Content::Live(LiveBody::new(response.length, Mode::Memory));
        let object = Object { part, usage, ..Object::new(&response, judged, content, now_ms) };
        let opened = Opened { object: Arc::new(object), file: None };
        let answer = match self.answer(&opened, Outcome::Stored, now_ms) {
            Some(answer) => answer,
            None if opened.object.part.is_some() => return None,
            // The app ignored a range that the fill cannot provide soon.
            None => {
                let whole = opened.object.select(&[], false)?;
                opened.object.answer(None, whole, Outcome::Stored, now_ms)?
            }
        };
        let incoming = Incoming::store(&self.cache, &self.key, &opened.object, self.epoch, now_ms);
        self.incoming = Some(incoming?);
        Some(answer)
    }

    /// Extracts the client's range from a response that was widened but cannot be stored.
    fn relay(&mut self, response: &Response<'_>, now_ms: u64) -> Option<Answer> {
        if !matches!(self.purpose, Purpose::Widen)
            || response.status != 200
            || response.length.is_none()
        {
            return None;
        }
        let live = LiveBody::new(response.length, Mode::Relay);
        let content = Content::Live(Arc::clone(&live));
        let object = Arc::new(Object::new(response, Judged::unstored(), content, now_ms));
        let opened = Opened { object, file: None };
        let answer = self.answer(&opened, Outcome::Forwarded, now_ms)?;
        self.incoming = Some(Incoming::relay(&self.cache, &self.key, opened.object, live));
        Some(answer)
    }

    /// Handles a 304 to the cache's own conditions (RFC 9111, 4.3.4).
    fn revalidated(
        &self,
        request: &[Field<'_>],
        response: &Response<'_>,
        now_ms: u64,
    ) -> Option<Answer> {
        let Purpose::Revalidate(stale) = &self.purpose else { return None };
        let fields = stale.object.fields_with(response.fields);
        let judged = self.judge(request, stale.object.status(), &fields, now_ms);
        let is_storable = judged.is_some();
        let judged = judged.unwrap_or_else(Judged::unstored);
        let object = Arc::new(stale.object.refreshed(&fields, judged, now_ms));
        if is_storable {
            self.end_probing(&object, now_ms);
            self.cache.store.refresh(&self.key, Arc::clone(&object), self.epoch);
        } else {
            self.refuse(request);
        }
        let opened = Opened { object, file: stale.file.clone() };
        self.answer(&opened, Outcome::Revalidated, now_ms)
    }

    /// Ready when [`Fill::data`] may be called. It waits for the disk, never for a client, unless
    /// the body turned out not to be storable.
    pub fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.incoming.as_ref().map_or(Poll::Ready(()), |incoming| incoming.poll_ready(cx))
    }

    /// Takes more of the body. False when no more is wanted.
    pub fn data(&mut self, data: &[u8]) -> bool {
        self.incoming.as_mut().is_some_and(|incoming| incoming.push(data))
    }

    /// The body is complete: it is stored.
    pub fn end(mut self, now_ms: u64) {
        if let Some(incoming) = self.incoming.take() {
            self.end_probing(&incoming.object, now_ms);
            incoming.finish(now_ms);
        }
    }

    /// Whether there is a stale response that may be served if the app fails.
    pub fn has_stale(&self, now_ms: u64) -> bool {
        matches!(&self.purpose, Purpose::Revalidate(stale)
            if stale.object.freshness().good_for(now_ms) != Use::Never)
    }

    /// Reports that the app has failed. Returns the stale response, if it may be served instead.
    pub fn fail(&mut self, now_ms: u64) -> Option<Answer> {
        let Purpose::Revalidate(stale) = &self.purpose else { return None };
        stale.object.failed_ms.store(now_ms, Relaxed);
        self.turn = None;
        let is_purged = self.cache.store.epoch() != self.epoch
            && !self.cache.store.holds(&self.key, &stale.object);
        if is_purged || stale.object.freshness().good_for(now_ms) == Use::Never {
            return None;
        }
        self.answer(stale, Outcome::Hit, now_ms)
    }
}
