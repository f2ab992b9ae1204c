//! Counts a session's statements and finds its slow requests. A server sends the results of a
//! pipeline together, so the statements up to a Sync are timed as one.

use std::time::{Duration, Instant};

use super::{HEADER, Memory, Request, split};

const MAX_TEXT_BYTES: usize = 2000;

#[derive(Debug)]
pub struct SlowRequest {
    /// The start of its statements, each followed by NUL. They contain their constants.
    pub texts: Vec<u8>,
    pub took: Duration,
    pub has_failed: bool,
}

#[derive(Debug, Default)]
pub struct Timing {
    /// Without it, nothing is timed.
    pub threshold: Option<Duration>,
    pub slow: Option<SlowRequest>,
    /// When the server could start the oldest outstanding request.
    since: Option<Instant>,
}

impl Memory {
    pub(super) fn time_message(&mut self, kind: u8, body: &[u8], request: &mut Request) {
        if self.timing.threshold.is_none() {
            return;
        }
        if matches!(kind, b'Q' | b'S') && self.asked.is_empty() {
            self.timing.since = Some(Instant::now());
        }
        let mut texts = std::mem::take(&mut request.texts);
        let text = match kind {
            _ if texts.len() >= MAX_TEXT_BYTES => None,
            b'Q' => Some(split(body).0),
            b'B' => self.bound_text(split(split(body).1).0, request),
            _ => None,
        };
        if let Some(text) = text {
            texts.extend(text.iter().take(MAX_TEXT_BYTES).chain(&[0]));
        }
        request.texts = texts;
    }

    fn bound_text<'a>(&'a self, name: &[u8], request: &'a Request) -> Option<&'a [u8]> {
        match self.asked.iter().chain([request]).rev().find_map(|it| it.step_for(name)) {
            Some(step) => Some(split(split(step.parse.as_ref()?.get(HEADER..)?).1).0),
            None => self.statement(name),
        }
    }

    /// Times the outstanding request of a session that has ended. The slowest requests end this
    /// way, because their clients time out.
    pub fn time_abandoned(&mut self) {
        let Some(oldest) = self.asked.front_mut() else { return };
        let texts = std::mem::take(&mut oldest.texts);
        self.time_response(&mut Request { texts, has_failed: true, ..Request::default() });
    }

    pub(super) fn time_response(&mut self, request: &mut Request) {
        let Timing { threshold: Some(threshold), since: Some(since), slow } = &mut self.timing
        else {
            return;
        };
        let now = Instant::now();
        let took = now - std::mem::replace(since, now);
        if took >= *threshold && !request.texts.is_empty() {
            let texts = std::mem::take(&mut request.texts);
            *slow = Some(SlowRequest { texts, took, has_failed: request.has_failed });
        }
    }
}
