//! One static file with its compressed variants, and the choice among them.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use rung_cdn::{Field, Head};
use rung_compress::{AcceptEncoding, Coding, MIN_BYTES, is_compressible};
use tokio::sync::SetOnce;

use crate::media_type;
use crate::response::Response;
use crate::storage::{Content, Storage, Stored};

/// Larger files are served compressed only if the release has a precompressed file.
const MAX_COMPRESSED_FILE_BYTES: u64 = 16 << 20;
/// How long after the first request for a variant requests wait for it. Later ones get the file
/// uncompressed until the variant exists.
const COMPRESSION_WAIT: Duration = Duration::from_secs(3);
/// How long browsers cache a file at its plain URL.
const PLAIN_MAX_AGE_S: u64 = 60;
const VERSIONED_MAX_AGE_S: u64 = 365 * 24 * 3600;
const ETAG_HEX_DIGITS: usize = 20;

#[derive(Debug)]
pub struct Asset {
    description: Description,
    identity: Variant,
    precompressed: Vec<(Coding, Variant)>,
    /// Empty if the file is not worth compressing.
    generated: Vec<Generated>,
    storage: Arc<Storage>,
}

/// What all variants of a file have in common.
#[derive(Debug)]
struct Description {
    content_type: String,
    has_variants: bool,
}

/// The file in one coding.
#[derive(Debug)]
pub struct Variant {
    content: Content,
    plain: Head,
    versioned: Head,
}

/// A variant that is compressed when it is first requested.
#[derive(Debug)]
struct Generated {
    coding: Coding,
    requested: OnceLock<Instant>,
    /// `None` if compression failed or did not make the file smaller.
    result: SetOnce<Option<Box<Variant>>>,
}

impl Asset {
    pub fn new(
        name: &str,
        stored: Stored,
        precompressed: Vec<(Coding, Stored)>,
        storage: &Arc<Storage>,
    ) -> Self {
        let content_type = media_type::content_type(name);
        let compresses = is_compressible(content_type.as_bytes())
            && (MIN_BYTES..=MAX_COMPRESSED_FILE_BYTES).contains(&(stored.content.size() as u64));
        let has_variants = compresses || !precompressed.is_empty();
        let description = Description { content_type, has_variants };
        let is_missing = |coding: &Coding| precompressed.iter().all(|(own, _)| own != coding);
        let generated = (Coding::GENERATED.into_iter().filter(|it| compresses && is_missing(it)))
            .map(|coding| Generated { coding, requested: OnceLock::new(), result: SetOnce::new() })
            .collect();
        let precompressed = (precompressed.into_iter())
            .map(|(coding, stored)| (coding, description.variant(stored, Some(coding))))
            .collect();
        let identity = description.variant(stored, None);
        Self { description, identity, precompressed, generated, storage: Arc::clone(storage) }
    }

    /// The variant for a request, or the compression that it should wait for.
    pub fn select(self: &Arc<Self>, request: &[Field<'_>]) -> Result<&Variant, Compression> {
        // Players and download managers count offsets in the uncompressed file.
        let is_partial = || request.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"range"));
        if !self.description.has_variants || is_partial() {
            return Ok(&self.identity);
        }
        let offered = (self.precompressed.iter().map(|(coding, _)| *coding))
            .chain(self.generated.iter().map(|it| it.coding));
        let coding = AcceptEncoding::of(request.iter().copied()).choose(offered);
        if let Some((_, variant)) = self.precompressed.iter().find(|it| Some(it.0) == coding) {
            return Ok(variant);
        }
        let Some(index) = self.generated.iter().position(|it| Some(it.coding) == coding) else {
            return Ok(&self.identity);
        };
        let generated = &self.generated[index];
        if let Some(result) = generated.result.get() {
            return Ok(result.as_deref().unwrap_or(&self.identity));
        }
        let mut is_new = false;
        let requested = generated.requested.get_or_init(|| {
            is_new = true;
            Instant::now()
        });
        let deadline = *requested + COMPRESSION_WAIT;
        if !is_new && Instant::now() >= deadline {
            return Ok(&self.identity);
        }
        Err(Compression { asset: Arc::clone(self), index, deadline, is_new })
    }

    fn compress(&self, coding: Coding) -> io::Result<Option<Box<Variant>>> {
        let original = self.identity.content.read()?;
        let compressed = rung_compress::compress(coding, &original)?;
        if compressed.len() >= original.len() {
            return Ok(None);
        }
        let stored = self.storage.add_bytes(compressed)?;
        Ok(Some(Box::new(self.description.variant(stored, Some(coding)))))
    }
}

impl Description {
    fn variant(&self, stored: Stored, coding: Option<Coding>) -> Variant {
        // The hash covers the encoded bytes, so the tag is strong and the same on every node.
        let etag = format!("\"{}\"", &stored.hash.to_hex()[..ETAG_HEX_DIGITS]);
        let head = |cache_control: &str, fresh_s| {
            let mut fields: Vec<Field<'_>> = vec![
                (b"cache-control", cache_control.as_bytes()),
                (b"etag", etag.as_bytes()),
                (b"content-type", self.content_type.as_bytes()),
            ];
            fields.push(match coding {
                Some(coding) => (b"content-encoding", coding.name().as_bytes()),
                None => (b"accept-ranges", b"bytes"),
            });
            if self.has_variants {
                fields.push((b"vary", b"Accept-Encoding"));
            }
            Head::of_file(&fields, fresh_s)
        };
        // A page names the assets of its release, so browsers must revalidate it.
        let plain = match self.content_type.starts_with("text/html") {
            true => head("no-cache", 0),
            false => head(&format!("public, max-age={PLAIN_MAX_AGE_S}"), PLAIN_MAX_AGE_S),
        };
        let immutable = format!("public, max-age={VERSIONED_MAX_AGE_S}, immutable");
        Variant { content: stored.content, plain, versioned: head(&immutable, VERSIONED_MAX_AGE_S) }
    }
}

impl Variant {
    /// Evaluates the request's conditions and range.
    pub fn respond(&self, request: &[Field<'_>], head_only: bool, is_immutable: bool) -> Response {
        let head = if is_immutable { &self.versioned } else { &self.plain };
        // A file's age is always zero, so the time is irrelevant.
        let (head, range) = head.respond(request, head_only, self.content.size(), 0);
        Response { head, body: self.content.slice(range) }
    }
}

/// The compression of one file in one coding, which has not finished yet.
#[derive(Clone, Debug)]
pub struct Compression {
    asset: Arc<Asset>,
    index: usize,
    deadline: Instant,
    is_new: bool,
}

impl Compression {
    /// True for exactly one lookup, whose caller must call [`Self::run`].
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Compresses the file. This blocks.
    pub fn run(&self) {
        let Generated { coding, result, .. } = &self.asset.generated[self.index];
        let variant = self.asset.compress(*coding).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot compress a static file; serving it uncompressed");
            None
        });
        // Fails only for a second run, which has the same result.
        let _ = result.set(variant);
    }

    /// Resolves when another lookup of the same file returns a response.
    pub async fn wait(self) {
        let finished = self.asset.generated[self.index].result.wait();
        let _ = tokio::time::timeout_at(self.deadline.into(), finished).await;
    }
}
