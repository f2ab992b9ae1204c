//! Online compaction: merges sparse pages and shrinks the file, in steps between other commits.
//!
//! SQLite can do this only by `VACUUM`, which holds the writer for the whole file. Here each step
//! is one commit that leaves a valid database with the same rows. See `DESIGN.md`.

mod free_list;
mod node;

use self::free_list::{FREE_COUNT, FreeList};
use self::node::{Link, Node, Target};
use crate::error::PagesError;
use crate::overlay::Overlay;
use crate::page::PAGE_BYTES;
use crate::store::{PageStore, wal_frames};

/// Concurrent writes can hide a page from a pass, and keep the file long until the next one.
const MAX_PASSES: u8 = 5;
/// The number of siblings that are merged at once.
const WINDOW: usize = 32;
/// Writing a page costs about as much as reading this many.
const WRITE_COST: usize = 8;
/// SQLite's limit for the schema's tree, plus that for a table's.
const MAX_DEPTH: usize = 40;
/// Rolling back a step writes all the pages that it truncated.
const MAX_TRUNCATED_PAGES: u32 = 8192;

/// Offsets in SQLite's file header.
const RESERVED_BYTES: usize = 20;
const PAGE_COUNT: usize = 28;
const SCHEMA_COOKIE: usize = 40;
const AUTO_VACUUM: usize = 52;

type Image = [u8; PAGE_BYTES];

/// The progress of a compaction. It holds no page numbers, so it stays safe after any write.
#[derive(Clone, Debug, Default)]
pub struct Compaction {
    /// From page 1, through the schema's row of a table or index, down into its tree.
    path: Vec<Level>,
    is_truncating: bool,
    passes: u8,
    /// The pages that merges have freed in this pass.
    saved: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Level {
    link: usize,
    /// The first child that has not been considered for a merge.
    unmerged: usize,
}

/// How the bytes of a database file divide into used and free pages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FileUsage {
    pub used: u64,
    /// Writes take these before the file grows.
    pub free: u64,
}

impl PageStore {
    /// Reads the file's header, including the commits in flight.
    ///
    /// # Errors
    /// The header cannot be read.
    pub fn file_usage(&self) -> Result<FileUsage, PagesError> {
        self.usable()?;
        let mut header = [0; PAGE_BYTES];
        let read = self.images.read(1, self.index.place(1), &mut header);
        read.map_err(PagesError::io("read the header of", &self.files.main))?;
        let bytes = |pages| u64::from(pages) * PAGE_BYTES as u64;
        let free = bytes(read_u32(&header, FREE_COUNT));
        Ok(FileUsage { used: bytes(self.index.size).saturating_sub(free), free })
    }

    /// Commits the next step of a compaction, which writes about `pages` pages. The commit must be
    /// [captured](Self::capture) like one of the writer. Returns `None` after the last step.
    ///
    /// # Errors
    /// Nothing has changed then. [`PagesError::Uncaptured`] if an earlier commit was not captured.
    pub fn compact(
        &mut self,
        progress: Compaction,
        pages: usize,
    ) -> Result<Option<Compaction>, PagesError> {
        self.usable()?;
        let overlay = Overlay::begin(&self.applier, &self.index, &self.images)?;
        if wal_frames(&self.observer, &self.files.main)? != self.index.frames {
            return Err(PagesError::Uncaptured);
        }
        let header = read_page(&overlay, 1)?;
        if header[RESERVED_BYTES] != 0 || read_u32(&header, AUTO_VACUUM) != 0 {
            return Err(PagesError::Malformed { page: 1 });
        }
        let free = FreeList::load(&overlay, &header)?;
        // Every step loads the free list, which must not dominate in a very large file.
        let budget = pages.max(free.trunk_count() / 2) * WRITE_COST;
        Step { overlay, free, progress, budget, has_moved_root: false }.run()
    }
}

struct Step<'a> {
    overlay: Overlay<'a>,
    free: FreeList,
    progress: Compaction,
    budget: usize,
    has_moved_root: bool,
}

impl Step<'_> {
    fn run(mut self) -> Result<Option<Compaction>, PagesError> {
        let (size, mut is_done) = (self.overlay.size, false);
        if self.progress.is_truncating {
            self.overlay.size = self.free.truncate(size, MAX_TRUNCATED_PAGES);
            if size - self.overlay.size < MAX_TRUNCATED_PAGES {
                let passes = self.progress.passes + 1;
                let slack = self.progress.saved + self.free.count() as usize;
                is_done = passes == MAX_PASSES || slack * 32 <= self.overlay.size as usize;
                self.progress = Compaction { passes, ..Compaction::default() };
            }
        } else {
            self.progress.is_truncating = self.visit(1, true, 0)?;
        }
        let before = read_page(&self.overlay, 1)?;
        let mut header = before;
        self.free.store(&mut self.overlay, &mut header)?;
        write_u32(&mut header, PAGE_COUNT, self.overlay.size);
        // Connections cache root page numbers with the schema.
        let cookie = read_u32(&header, SCHEMA_COOKIE).wrapping_add(self.has_moved_root.into());
        write_u32(&mut header, SCHEMA_COOKIE, cookie);
        if header != before {
            self.overlay.put(1, &header)?;
        }
        self.overlay.commit()?;
        Ok((!is_done).then_some(self.progress))
    }

    /// Continues the pass below a page. Returns false if the budget ran out first.
    fn visit(&mut self, page: u32, is_schema: bool, depth: usize) -> Result<bool, PagesError> {
        if depth == MAX_DEPTH {
            return Err(PagesError::Malformed { page });
        }
        if self.progress.path.len() == depth {
            self.progress.path.push(Level::default());
        }
        let (mut node, mut links) = self.load(page, is_schema)?;
        loop {
            let level = self.progress.path[depth];
            let Some(link) = links.get(level.link) else {
                self.progress.path.truncate(depth);
                return Ok(true);
            };
            if !is_schema && link.target == Target::Child && level.link >= level.unmerged {
                self.progress.path[depth].unmerged = self.merge(page, &node, level.link)?;
                (node, links) = self.load(page, is_schema)?;
            } else {
                let below = self.relocate(page, link)?;
                if link.target == Target::Overflow {
                    self.relocate_chain(below)?;
                } else {
                    if link.target == Target::Child {
                        node.children[level.link] = below;
                    }
                    if !self.visit(below, is_schema && link.target == Target::Child, depth + 1)? {
                        return Ok(false);
                    }
                }
                self.progress.path[depth].link += 1;
            }
            self.progress.path.truncate(depth + 1);
            if self.budget == 0 {
                return Ok(false);
            }
        }
    }

    /// Merges the children from `first` on, if that frees an eighth of them. Returns the child at
    /// which the next merge should begin.
    fn merge(&mut self, page: u32, parent: &Node, first: usize) -> Result<usize, PagesError> {
        let window = first..parent.children.len().min(first + WINDOW);
        let (old, between) = (&parent.children[window.clone()], first..window.end - 1);
        let siblings = old.iter().map(|child| Ok(self.load(*child, false)?.0));
        let siblings = siblings.collect::<Result<Vec<_>, PagesError>>()?;
        let (packed, dividers) = Node::repack(siblings, &parent.cells[between.clone()])
            .ok_or(PagesError::Malformed { page })?;
        let mut parent = parent.clone();
        parent.cells.splice(between, dividers);
        if packed.len() * 8 > old.len() * 7 || !parent.fits() {
            return Ok(window.end);
        }
        old.iter().try_for_each(|child| self.free.insert(*child))?;
        let mut new = Vec::new();
        for node in &packed {
            let child = self.free.take_below(u32::MAX).ok_or(PagesError::Malformed { page })?;
            self.write(child, &node.encode())?;
            new.push(child);
        }
        parent.children.splice(window, new);
        self.write(page, &parent.encode())?;
        self.progress.saved += old.len() - packed.len();
        // The last one is only partly full.
        Ok(first + packed.len() - 1)
    }

    /// Moves a linked page if it lies beyond the end of the compacted file. Returns its number.
    fn relocate(&mut self, parent: u32, link: &Link) -> Result<u32, PagesError> {
        if link.page <= self.overlay.size - self.free.count() {
            return Ok(link.page);
        }
        let image = self.read(link.page)?;
        let Some(new) = self.free.take_below(link.page) else { return Ok(link.page) };
        self.free.insert(link.page)?;
        self.write(new, &image)?;
        let mut image = self.read(parent)?;
        link.redirect(&mut image, new);
        self.overlay.put(parent, &image)?;
        self.has_moved_root |= link.target == Target::Root;
        Ok(new)
    }

    /// A value's overflow pages move in one step, as they were written in one transaction.
    fn relocate_chain(&mut self, mut page: u32) -> Result<(), PagesError> {
        for _ in 0..self.overlay.size {
            match Link::at(&self.read(page)?, 0..4, Target::Overflow) {
                Some(next) if next.page != 0 => page = self.relocate(page, &next)?,
                _ => return Ok(()),
            }
        }
        Err(PagesError::Malformed { page })
    }

    fn load(&mut self, page: u32, is_schema: bool) -> Result<(Node, Vec<Link>), PagesError> {
        Node::parse(&self.read(page)?, page, is_schema).ok_or(PagesError::Malformed { page })
    }

    fn read(&mut self, page: u32) -> Result<Image, PagesError> {
        if self.free.contains(page) {
            return Err(PagesError::Malformed { page });
        }
        self.budget = self.budget.saturating_sub(1);
        read_page(&self.overlay, page)
    }

    fn write(&mut self, page: u32, image: &Image) -> Result<(), PagesError> {
        self.budget = self.budget.saturating_sub(WRITE_COST);
        self.overlay.put(page, image)
    }
}

fn read_page(overlay: &Overlay<'_>, page: u32) -> Result<Image, PagesError> {
    if !(1..=overlay.size).contains(&page) {
        return Err(PagesError::Malformed { page });
    }
    let mut image = [0; PAGE_BYTES];
    overlay.read(page, &mut image)?;
    Ok(image)
}

fn read_u32(image: &Image, at: usize) -> u32 {
    u32::from_be_bytes([image[at], image[at + 1], image[at + 2], image[at + 3]])
}

fn write_u32(image: &mut Image, at: usize, value: u32) {
    image[at..at + 4].copy_from_slice(&value.to_be_bytes());
}
