//! Decides what to do with a request. Each request is sent to the app at most once.

use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::cache::{Cache, Look, Request, key, other_scheme};
use crate::conditional::{SELECTORS, is_for_the_app};
use crate::disk::DiskFile;
use crate::fields::{has, only};
use crate::fill::{Fill, Purpose, selectors};
use crate::freshness::Use;
use crate::live::READ_AHEAD;
use crate::object::{Answer, Object, Opened, Outcome, Selection};
use crate::probes::RETRY_MS;
use crate::statistics::add;
use crate::storable::is_personal;
use crate::store::Page;
use crate::turns::{Mine, Turn};

/// After a failure, an app is asked again for the same thing only this much later.
const ASK_AGAIN_MS: u64 = 2_000;
/// Bodies up to this size are copied to memory when they are read from disk.
const MAX_PROMOTED: u64 = 32 * 1024;

impl Cache {
    /// Decides about a request. A `GET` or `HEAD` must not have a body.
    pub fn look(self: &Arc<Self>, request: &Request<'_>, now_ms: u64) -> Look {
        let key = key(request);
        let head_only = request.method == b"HEAD";
        let lookup = Lookup { cache: self, request, key: &key, head_only, now_ms };
        match request.method {
            b"GET" | b"HEAD" if !is_for_the_app(request.fields) => lookup.read(),
            b"GET" | b"HEAD" | b"OPTIONS" | b"TRACE" => lookup.pass(),
            // It may change the resource at its URL (RFC 9111, 4.4).
            _ if self.store.knows(&key) || self.store.knows(&other_scheme(&key)) => {
                Look::Record(lookup.fill(Purpose::Invalidate, None))
            }
            _ => lookup.pass(),
        }
    }
}

struct Lookup<'a> {
    cache: &'a Arc<Cache>,
    request: &'a Request<'a>,
    key: &'a [u8],
    head_only: bool,
    now_ms: u64,
}

impl Lookup<'_> {
    fn matches(&self, object: &Object) -> bool {
        (object.shared || !is_personal(self.request.fields))
            && object.variant.matches(self.request.fields)
    }

    fn is_fresh(&self, object: &Object) -> bool {
        object.freshness().good_for(self.now_ms) == Use::Fresh
    }

    fn select(&self, object: &Object) -> Option<Selection> {
        object.select(self.request.fields, self.head_only)
    }

    fn read(&self) -> Look {
        if let Some(Page::Objects(objects)) = self.cache.store.find(self.key)
            && let Some(object) = objects.iter().find(|it| it.part.is_none() && self.matches(it))
            && self.is_fresh(object)
        {
            return self.serve(object);
        }
        self.read_elsewhere()
    }

    /// Looks in the order in which a response moves, so that it is not missed on its way: in a
    /// fill, and then in memory and on disk.
    fn read_elsewhere(&self) -> Look {
        let store = &self.cache.store;
        let is_complete = |object: &Object| object.part.is_none() && self.matches(object);
        let is_joinable =
            |it: &Object| is_complete(it) && self.is_fresh(it) && it.is_available_soon(0);
        if let Some(object) = store.find_filling(self.key, is_joinable) {
            // The app can serve a range far ahead of the fill sooner.
            return self.serve(&object);
        }
        let page = store.find(self.key);
        let in_memory = match &page {
            Some(Page::Objects(objects)) => &objects[..],
            _ => &[],
        };
        let stored = match (in_memory.iter().find(|object| is_complete(object)), store.disk()) {
            (None, Some(disk)) => match disk.find(self.key, is_complete) {
                Ok(found) => found,
                Err(turn) => return Look::Wait(turn),
            },
            (found, _) => found.cloned(),
        };
        let look = match stored {
            Some(object) => self.use_stored(object),
            None => (self.probe(None).or_else(|| self.use_parts(in_memory)))
                .unwrap_or_else(|| self.miss(page.as_ref())),
        };
        // The request that had the turn may have started its fill since the search began.
        if matches!(&look, Look::Record(fill) | Look::Probe(fill) if fill.turn.is_some())
            && self.has_appeared(is_joinable)
        {
            return Look::Wait(Turn::ready());
        }
        if matches!(look, Look::Record(_)) {
            add(&self.cache.totals.misses, 1);
        }
        look
    }

    fn has_appeared(&self, is_usable: impl Fn(&Object) -> bool + Copy) -> bool {
        let store = &self.cache.store;
        store.find_filling(self.key, is_usable).is_some()
            || matches!(store.find(self.key), Some(Page::Objects(all)) if all.iter().any(|it| is_usable(it)))
    }

    /// Serves a range from a stored partial response, or uses one as proof that the complete
    /// response is cacheable.
    fn use_parts(&self, objects: &[Arc<Object>]) -> Option<Look> {
        let mut widens = false;
        for object in objects.iter().filter(|it| self.matches(it) && self.is_fresh(it)) {
            let total = object.part.as_ref()?.total;
            if self.select(object).is_some() {
                return Some(self.serve(object));
            }
            let start = object.range_start(self.request.fields).filter(|_| !self.head_only);
            widens |=
                start.is_some_and(|start| start <= READ_AHEAD) && total <= self.cache.largest();
        }
        widens &= self.request.policy.admits(self.request.fields);
        let mine = widens.then(|| self.cache.turns.take(self.key).ok())??;
        Some(Look::Record(self.fill(Purpose::Widen, Some(mine))))
    }

    fn miss(&self, page: Option<&Page>) -> Look {
        if self.head_only {
            return self.pass();
        }
        // Requests are coalesced only if they are likely to get a complete, cacheable response.
        let fields = self.request.fields;
        let selects = |name: &&str| match *name {
            "range" if only(fields, name) == Some(b"bytes=0-") => false,
            _ => has(fields, name),
        };
        if matches!(page, Some(Page::Passing))
            || is_personal(fields)
            || SELECTORS.iter().any(selects)
        {
            return Look::Record(self.fill(Purpose::Miss, None));
        }
        self.fetch(Purpose::Miss)
    }

    /// For a request with credentials, fetches the URL anonymously if that is likely to yield a
    /// response for everyone: the `stale` one was such a response, or an earlier client got one.
    fn probe(&self, stale: Option<&Opened>) -> Option<Look> {
        if self.head_only || !is_personal(self.request.fields) {
            return None;
        }
        let probe = self.cache.probes.get(self.key);
        let status = stale.map(|it| it.object.status()).or(probe.status)?;
        let mine =
            (probe.due_ms <= self.now_ms).then(|| self.cache.turns.take(self.key).ok())??;
        self.cache.probes.postpone(self.key, self.now_ms + RETRY_MS);
        let fill = self.fill(stale.cloned().map_or(Purpose::Miss, Purpose::Revalidate), Some(mine));
        Some(Look::Probe(Fill { probes_for: Some(status), selectors: Vec::new(), ..fill }))
    }

    /// Sends the request to the app, unless another request for the URL is waiting for it.
    fn fetch(&self, purpose: Purpose) -> Look {
        match self.cache.turns.take(self.key) {
            Ok(mine) => Look::Record(self.fill(purpose, Some(mine))),
            Err(other) => {
                add(&self.cache.totals.waited, 1);
                Look::Wait(other)
            }
        }
    }

    /// Serves a fresh response that needs no file.
    fn serve(&self, object: &Object) -> Look {
        let hit = self.select(object).and_then(|selection| self.hit(object, None, selection));
        hit.map_or_else(|| self.pass(), Look::Answer)
    }

    fn use_stored(&self, object: Arc<Object>) -> Look {
        let Some(selection) = self.select(&object) else { return self.pass() };
        let opened = match self.open(object, &selection) {
            Ok(opened) => opened,
            Err(loading) => return Look::Wait(loading),
        };
        let good_for = opened.object.freshness().good_for(self.now_ms);
        let failed_ms = opened.object.failed_ms.load(Relaxed);
        match good_for {
            Use::Fresh | Use::WhileFetching => {}
            Use::OnErrors if failed_ms > 0 => {}
            Use::OnErrors | Use::Never => {
                let probe = self.probe(Some(&opened));
                return probe.unwrap_or_else(|| self.fetch(Purpose::Revalidate(opened)));
            }
        }
        let Some(answer) = self.hit(&opened.object, opened.file.as_ref(), selection) else {
            return self.pass();
        };
        if good_for == Use::Fresh {
            return Look::Answer(answer);
        }
        add(&self.cache.totals.stale, 1);
        let is_due = self.now_ms.saturating_sub(failed_ms) >= ASK_AGAIN_MS && !self.is_filling();
        match is_due.then(|| self.cache.turns.take(self.key).ok()).flatten() {
            Some(mine) => {
                let fill = self.fill(Purpose::Revalidate(opened), Some(mine));
                let background = Fill { head_only: false, selectors: Vec::new(), ..fill };
                Look::AnswerAndFetch(answer, background)
            }
            None => Look::Answer(answer),
        }
    }

    /// Whether a complete response for this request is arriving.
    fn is_filling(&self) -> bool {
        let arrives =
            |it: &Object| it.part.is_none() && self.matches(it) && it.is_available_soon(0);
        self.cache.store.find_filling(self.key, arrives).is_some()
    }

    /// Returns a turn if the response's file must first be opened or verified.
    fn open(&self, object: Arc<Object>, selection: &Selection) -> Result<Opened, Turn> {
        let (Some(body), Some(disk)) = (object.disk_body(), self.cache.store.disk()) else {
            return Ok(Opened { object, file: None });
        };
        if let Some(file) = disk.ready(body, &selection.bytes) {
            return Ok(Opened { object, file: Some(file) });
        }
        let is_small = body.length <= MAX_PROMOTED;
        let range = if is_small { 0..body.length } else { selection.bytes.clone() };
        let (cache, disk, body) = (Arc::clone(self.cache), Arc::clone(disk), Arc::clone(body));
        let key = self.key.to_vec();
        Err(Turn::of_blocking(move || {
            let Some(file) = disk.load(&body, &range).filter(|_| is_small) else { return };
            let mut data = vec![0; body.length as usize];
            if file.read_exact_at(&mut data, 0).is_ok() {
                cache.store.promote(&key, &object, data.into());
            }
        }))
    }

    fn hit(
        &self,
        object: &Object,
        file: Option<&DiskFile>,
        selection: Selection,
    ) -> Option<Answer> {
        let bytes = selection.known_length();
        let answer = object.answer(file, selection, Outcome::Hit, self.now_ms)?;
        object.usage.hit(bytes, self.now_ms);
        add(&self.cache.totals.hits, 1);
        add(&self.cache.totals.saved_bytes, bytes);
        if file.is_some() {
            add(&self.cache.totals.disk_hits, 1);
        }
        Some(answer)
    }

    fn fill(&self, purpose: Purpose, turn: Option<Mine>) -> Fill {
        Fill {
            cache: Arc::clone(self.cache),
            key: self.key.into(),
            purpose,
            turn,
            epoch: self.cache.store.epoch(),
            asked_ms: self.now_ms,
            head_only: self.head_only,
            selectors: selectors(self.request.fields),
            probes_for: None,
            incoming: None,
        }
    }

    fn pass(&self) -> Look {
        add(&self.cache.totals.passed, 1);
        Look::Pass
    }
}
