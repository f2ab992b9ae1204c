//! B-tree pages, as <https://sqlite.org/fileformat2.html> specifies them. Payloads stay opaque.

use std::ops::Range;

use super::{Image, write_u32};
use crate::page::PAGE_BYTES;

const FILE_HEADER_BYTES: usize = 100;
const MIN_CELL_BYTES: usize = 4;
/// The least of a payload that stays in its cell when the rest overflows.
const MIN_LOCAL: usize = (PAGE_BYTES - 12) * 32 / 255 - 23;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    IndexInterior = 2,
    TableInterior = 5,
    IndexLeaf = 10,
    TableLeaf = 13,
}

impl Kind {
    const ALL: [Self; 4] =
        [Self::IndexInterior, Self::TableInterior, Self::IndexLeaf, Self::TableLeaf];

    /// The size of the child pointer that precedes each cell and ends the header.
    fn pointer_bytes(self) -> usize {
        if matches!(self, Self::IndexInterior | Self::TableInterior) { 4 } else { 0 }
    }

    fn header_bytes(self) -> usize {
        8 + self.pointer_bytes()
    }

    fn stored_bytes(self, cell: &[u8]) -> usize {
        (self.pointer_bytes() + cell.len()).max(MIN_CELL_BYTES)
    }

    /// How much of a payload is stored in its cell.
    fn local_bytes(self, payload: usize) -> usize {
        let max = match self {
            Self::TableLeaf => PAGE_BYTES - 35,
            _ => (PAGE_BYTES - 12) * 64 / 255 - 23,
        };
        if payload <= max {
            return payload;
        }
        let remainder = MIN_LOCAL + (payload - MIN_LOCAL) % (PAGE_BYTES - 4);
        if remainder <= max { remainder } else { MIN_LOCAL }
    }

    /// How many of the first cells fit into a page.
    fn capacity(self, cells: &[Cell]) -> usize {
        let mut used = self.header_bytes();
        let fitting = cells.iter().take_while(|cell| {
            used += 2 + self.stored_bytes(cell);
            used <= PAGE_BYTES
        });
        fitting.count()
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    Child,
    Overflow,
    /// The root of the table or index that a row of the schema describes.
    Root,
}

/// A page number that is stored in another page.
pub(super) struct Link {
    pub target: Target,
    pub page: u32,
    field: Range<usize>,
}

impl Link {
    pub fn at(image: &Image, field: Range<usize>, target: Target) -> Option<Self> {
        Some(Self { target, page: integer(image, field.clone())? as u32, field })
    }

    /// The new number must be lower, so that it fits into the field.
    pub fn redirect(&self, image: &mut Image, page: u32) {
        image[self.field.clone()].copy_from_slice(&page.to_be_bytes()[4 - self.field.len()..]);
    }
}

/// A cell without its child pointer.
type Cell = Vec<u8>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Node {
    kind: Kind,
    pub cells: Vec<Cell>,
    /// One more than the cells, or none in a leaf.
    pub children: Vec<u32>,
}

impl Node {
    /// Also returns all links of the page, beginning with those to its children.
    pub fn parse(image: &Image, page: u32, is_schema: bool) -> Option<(Self, Vec<Link>)> {
        let header = if page == 1 { FILE_HEADER_BYTES } else { 0 };
        let kind = Kind::ALL.into_iter().find(|kind| *kind as u8 == image[header])?;
        let (mut cells, mut links, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let is_interior = kind.pointer_bytes() > 0;
        for index in 0..integer(image, header + 3..header + 5)? {
            let slot = header + kind.header_bytes() + index * 2;
            let start = integer(image, slot..slot + 2)? + kind.pointer_bytes();
            if is_interior {
                links.push(Link::at(image, start - 4..start, Target::Child)?);
            }
            // In a table's interior page, this is the row ID and the whole cell.
            let (payload, mut end) = varint(image, start)?;
            if kind == Kind::TableLeaf {
                end = varint(image, end)?.1;
            }
            if kind != Kind::TableInterior {
                let payload = usize::try_from(payload).ok()?;
                let local = end..end + kind.local_bytes(payload);
                if is_schema {
                    others.extend(Some(root(image, &local)?).filter(|it| it.page != 0));
                }
                end = local.end;
                if local.len() < payload {
                    others.push(Link::at(image, end..end + 4, Target::Overflow)?);
                    end += 4;
                }
            }
            cells.push(image.get(start..end)?.to_vec());
        }
        if is_interior {
            links.push(Link::at(image, header + 8..header + 12, Target::Child)?);
        }
        let children = links.iter().map(|link| link.page).collect();
        links.append(&mut others);
        links.iter().all(|link| link.page > 1).then_some((Self { kind, cells, children }, links))
    }

    /// Whether it can be encoded. SQLite treats an empty page within a tree as corruption.
    pub fn fits(&self) -> bool {
        !self.cells.is_empty() && self.kind.capacity(&self.cells) == self.cells.len()
    }

    /// The image of any page but the first. The node must [fit](Self::fits).
    pub fn encode(&self) -> Image {
        let (mut image, mut content) = ([0; PAGE_BYTES], PAGE_BYTES);
        let write_u16 = |image: &mut Image, at: usize, value: usize| {
            image[at..at + 2].copy_from_slice(&(value as u16).to_be_bytes());
        };
        for (index, cell) in self.cells.iter().enumerate() {
            content -= self.kind.stored_bytes(cell);
            write_u16(&mut image, self.kind.header_bytes() + index * 2, content);
            if let Some(child) = self.children.get(index) {
                write_u32(&mut image, content, *child);
            }
            image[content + self.kind.pointer_bytes()..][..cell.len()].copy_from_slice(cell);
        }
        image[0] = self.kind as u8;
        write_u16(&mut image, 3, self.cells.len());
        write_u16(&mut image, 5, content);
        if let Some(last) = self.children.last() {
            write_u32(&mut image, 8, *last);
        }
        image
    }

    /// Packs adjacent siblings into the fewest nodes. `dividers` are the parent's cells between
    /// them, and the result has their replacements.
    pub fn repack(siblings: Vec<Self>, dividers: &[Cell]) -> Option<(Vec<Self>, Vec<Cell>)> {
        let kind = siblings.first()?.kind;
        // Elsewhere, a divider is an entry of the tree. Above a table's leaves it only copies a key.
        let copies_keys = kind == Kind::TableLeaf;
        let (mut cells, mut children) = (Vec::new(), Vec::new());
        for (index, sibling) in siblings.into_iter().enumerate() {
            if sibling.kind != kind {
                return None;
            }
            cells.extend(sibling.cells);
            cells.extend(dividers.get(index).filter(|_| !copies_keys).cloned());
            children.extend(sibling.children);
        }
        let (mut cells, mut children) = (cells.into_iter(), children.into_iter());
        let (mut nodes, mut dividers) = (Vec::new(), Vec::new());
        loop {
            let mut count = kind.capacity(cells.as_slice());
            if !copies_keys && cells.len() == count + 1 {
                // The last node needs a cell after its divider.
                count = count.checked_sub(1)?;
            }
            let node = Self {
                kind,
                cells: cells.by_ref().take(count).collect(),
                children: children.by_ref().take(count + 1).collect(),
            };
            let (last_cell, is_last) = (node.cells.last()?, cells.as_slice().is_empty());
            if !is_last {
                dividers.push(if copies_keys { row_id(last_cell)? } else { cells.next()? });
            }
            nodes.push(node);
            if is_last {
                return Some((nodes, dividers));
            }
        }
    }
}

fn row_id(leaf_cell: &[u8]) -> Option<Cell> {
    let start = varint(leaf_cell, 0)?.1;
    Some(leaf_cell[start..varint(leaf_cell, start)?.1].to_vec())
}

/// The column `rootpage` of a record of the schema, which follows three strings. Views have 0.
fn root(image: &Image, record: &Range<usize>) -> Option<Link> {
    let (mut offset, mut at) = varint(image, record.start)?;
    for _ in 0..3 {
        let (serial_type, next) = varint(image, at)?;
        (offset, at) = (offset.checked_add(serial_type.checked_sub(13)? / 2)?, next);
    }
    let width = match varint(image, at)?.0 {
        0 | 8 => 0,
        width @ 1..=4 => width as usize,
        _ => return None,
    };
    let start = record.start + usize::from(u16::try_from(offset).ok()?);
    Link::at(image, start..start + width, Target::Root).filter(|_| start + width <= record.end)
}

fn integer(bytes: &[u8], field: Range<usize>) -> Option<usize> {
    Some(bytes.get(field)?.iter().fold(0, |value, byte| value << 8 | usize::from(*byte)))
}

/// The value, and the offset after it.
fn varint(bytes: &[u8], start: usize) -> Option<(u64, usize)> {
    let mut value = 0;
    for at in start..start + 8 {
        let byte = *bytes.get(at)?;
        value = value << 7 | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some((value, at + 1));
        }
    }
    Some((value << 8 | u64::from(*bytes.get(start + 8)?), start + 9))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_page_is_refused_or_survives_a_repack(
            noise in prop::collection::vec(any::<u8>(), 64),
            offsets in prop::collection::vec(0..PAGE_BYTES as u16 + 9, 0..6),
            kind in prop::sample::select(&Kind::ALL[..]),
            is_schema: bool,
        ) {
            let mut image: Image = std::array::from_fn(|at| noise[at % noise.len()]);
            (image[0], image[3], image[4]) = (kind as u8, 0, offsets.len() as u8);
            for (slot, offset) in image[kind.header_bytes()..].chunks_mut(2).zip(offsets) {
                slot.copy_from_slice(&offset.to_be_bytes());
            }
            let packed = Node::parse(&image, 2, is_schema).and_then(|it| Node::repack(vec![it.0], &[]));
            for node in packed.unwrap_or_default().0 {
                prop_assert_eq!(Node::parse(&node.encode(), 2, false).map(|it| it.0), Some(node));
            }
        }
    }
}
