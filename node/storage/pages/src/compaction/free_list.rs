//! SQLite's list of free pages: a chain of trunk pages, each of which lists further free pages.

use std::collections::HashMap;

use super::{Image, read_page, read_u32, write_u32};
use crate::error::PagesError;
use crate::overlay::Overlay;
use crate::page::{PAGE_BYTES, PENDING_BYTE_PAGE};

/// Offsets in the file header.
const FIRST_TRUNK: usize = 32;
pub(super) const FREE_COUNT: usize = 36;
/// Each range of this many pages gets its own trunk, so that a step changes few of them.
const TRUNK_SPAN: usize = 1000;

pub(super) struct FreeList {
    /// By page number.
    is_free: Vec<bool>,
    count: u32,
    /// No lower page is free.
    lowest: u32,
    /// The images of the trunks that have not been allocated since they were loaded.
    trunks: HashMap<u32, Box<Image>>,
}

impl FreeList {
    fn new(size: u32) -> Self {
        let is_free = vec![false; size as usize + 1];
        Self { is_free, count: 0, lowest: size, trunks: HashMap::new() }
    }

    pub fn load(overlay: &Overlay<'_>, header: &Image) -> Result<Self, PagesError> {
        let (mut list, mut page) = (Self::new(overlay.size), read_u32(header, FIRST_TRUNK));
        while page != 0 {
            list.insert(page)?;
            let trunk = read_page(overlay, page)?;
            for at in (8..PAGE_BYTES).step_by(4).take(read_u32(&trunk, 4) as usize) {
                list.insert(read_u32(&trunk, at))?;
            }
            list.trunks.insert(page, Box::new(trunk));
            page = read_u32(&trunk, 0);
        }
        let is_complete = list.count == read_u32(header, FREE_COUNT);
        is_complete.then_some(list).ok_or(PagesError::Malformed { page: 1 })
    }

    /// Writes the list so that SQLite also allocates low pages first.
    pub fn store(&self, overlay: &mut Overlay<'_>, header: &mut Image) -> Result<(), PagesError> {
        let mut next = 0;
        for (index, span) in self.is_free.chunks(TRUNK_SPAN).enumerate().rev() {
            let numbered = ((index * TRUNK_SPAN) as u32..).zip(span);
            let mut leaves = Vec::from_iter(numbered.filter(|it| *it.1).map(|it| it.0));
            let Some(page) = leaves.pop() else { continue };
            // SQLite takes the first leaf, and moves the last one into its place.
            if let [_, rest @ ..] = &mut leaves[..] {
                rest.reverse();
            }
            let mut trunk = [0; PAGE_BYTES];
            for (field, value) in [next, leaves.len() as u32].iter().chain(&leaves).enumerate() {
                write_u32(&mut trunk, field * 4, *value);
            }
            if self.trunks.get(&page).is_none_or(|stored| **stored != trunk) {
                overlay.put(page, &trunk)?;
            }
            next = page;
        }
        write_u32(header, FIRST_TRUNK, next);
        write_u32(header, FREE_COUNT, self.count);
        Ok(())
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    pub fn trunk_count(&self) -> usize {
        self.trunks.len()
    }

    pub fn contains(&self, page: u32) -> bool {
        self.is_free.get(page as usize) == Some(&true)
    }

    pub fn insert(&mut self, page: u32) -> Result<(), PagesError> {
        match self.is_free.get_mut(page as usize) {
            Some(is_free @ false) if page > 1 && page != PENDING_BYTE_PAGE => *is_free = true,
            _ => return Err(PagesError::Malformed { page }),
        }
        (self.count, self.lowest) = (self.count + 1, self.lowest.min(page));
        Ok(())
    }

    fn remove(&mut self, page: u32) -> bool {
        let was_free = std::mem::take(&mut self.is_free[page as usize]);
        self.count -= u32::from(was_free);
        self.trunks.remove(&page);
        was_free
    }

    /// Allocates the lowest free page, if that is below `limit`.
    pub fn take_below(&mut self, limit: u32) -> Option<u32> {
        self.lowest += self.is_free[self.lowest as usize..].iter().position(|it| *it)? as u32;
        (self.lowest < limit && self.remove(self.lowest)).then_some(self.lowest)
    }

    /// Removes up to `max` free pages from the end of the file, and returns its new size.
    pub fn truncate(&mut self, size: u32, max: u32) -> u32 {
        let mut last = size;
        while last == PENDING_BYTE_PAGE || size - last < max && self.remove(last) {
            last -= 1;
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_never_ends_at_the_lock_page() {
        for (max, expected) in [(1, PENDING_BYTE_PAGE - 1), (9, PENDING_BYTE_PAGE - 2)] {
            let mut list = FreeList::new(PENDING_BYTE_PAGE + 1);
            list.insert(PENDING_BYTE_PAGE - 1).unwrap();
            list.insert(PENDING_BYTE_PAGE).unwrap_err();
            list.insert(PENDING_BYTE_PAGE + 1).unwrap();
            assert_eq!(list.truncate(PENDING_BYTE_PAGE + 1, max), expected);
        }
    }
}
