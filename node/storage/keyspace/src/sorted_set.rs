//! Members with scores, in the order of score and name.
//!
//! The order is kept in blocks of at most 256 members: small enough to insert into. A Fenwick
//! tree of their lengths converts between ranks and positions in logarithmic time.

use std::cmp::Ordering;
use std::sync::Arc;

use foldhash::fast::FixedState;
use indexmap::IndexMap;

use crate::collection::{Collection, Cursor, heap, table};
use crate::effects::{Edit, Edits};
use crate::object::{Kind, Object};

/// A block with more members is split.
const BLOCK: usize = 256;

type Member = (f64, Arc<[u8]>);

#[derive(Clone, Default)]
struct Block {
    members: Vec<Member>,
    /// The number of members in the [`span`] of blocks that ends with this one.
    total: usize,
}

/// The number of blocks that a block's node in the Fenwick tree covers.
fn span(number: usize) -> usize {
    1 << number.trailing_ones()
}

#[derive(Clone, Default)]
pub struct SortedSet {
    scores: IndexMap<Arc<[u8]>, f64, FixedState>,
    /// No block is empty.
    blocks: Vec<Block>,
    /// Bytes of the members.
    payload: usize,
    pub(crate) edits: Edits,
}

fn order(score: f64, name: &[u8], member: &Member) -> Ordering {
    // There is no score that is not a number.
    score.partial_cmp(&member.0).unwrap_or(Ordering::Equal).then_with(|| name.cmp(&member.1))
}

impl SortedSet {
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.scores.get(member).copied()
    }

    /// Gives a member a score, and returns the one that it had.
    pub fn set(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let before = self.score(member);
        if before == Some(score) {
            return before;
        }
        self.edits.record(Edit::SetScore(member, score));
        let name = if let Some(before) = before {
            let name = self.take_from_order(member, before);
            self.scores.insert(Arc::clone(&name), score);
            name
        } else {
            let name: Arc<[u8]> = member.into();
            self.payload += heap(member.len() + 16);
            self.scores.insert(Arc::clone(&name), score);
            name
        };
        self.insert_into_order(score, name);
        before
    }

    /// The score that it had.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let score = self.scores.swap_remove(member)?;
        self.edits.record(Edit::Remove(member));
        self.payload -= heap(member.len() + 16);
        self.take_from_order(member, score);
        if self.scores.len() * 4 < self.scores.capacity() {
            self.scores.shrink_to(self.scores.len() * 2);
        }
        Some(score)
    }

    /// The block that has, or would have, such a member, and its place there.
    fn find(&self, score: f64, name: &[u8]) -> (usize, Result<usize, usize>) {
        let after = |block: &Block| {
            block.members.last().is_some_and(|last| order(score, name, last) == Ordering::Greater)
        };
        let block = self.blocks.partition_point(after).min(self.blocks.len().saturating_sub(1));
        let place = self.blocks.get(block).map_or(Err(0), |block| {
            block.members.binary_search_by(|member| order(score, name, member).reverse())
        });
        (block, place)
    }

    fn insert_into_order(&mut self, score: f64, name: Arc<[u8]>) {
        let (number, place) = self.find(score, &name);
        if self.blocks.is_empty() {
            self.blocks = vec![Block::default()];
        }
        let block = &mut self.blocks[number].members;
        block.insert(place.unwrap_or_else(|place| place), (score, name));
        if block.len() > BLOCK {
            // Those who only append fill their blocks.
            let at = if number + 1 == self.blocks.len() { BLOCK - 8 } else { BLOCK / 2 };
            let members = self.blocks[number].members.split_off(at);
            self.blocks.insert(number + 1, Block { members, total: 0 });
            self.rebuild_totals(number);
        } else {
            self.adjust_totals(number, 1);
        }
    }

    fn take_from_order(&mut self, name: &[u8], score: f64) -> Arc<[u8]> {
        let (number, place) = self.find(score, name);
        let place = place.expect("every member is in the order");
        let (_, name) = self.blocks[number].members.remove(place);
        let next = self.blocks.get(number + 1).map_or(BLOCK, |next| next.members.len());
        if self.blocks[number].members.is_empty() {
            self.blocks.remove(number);
            self.rebuild_totals(number);
        } else if self.blocks[number].members.len() + next <= BLOCK / 2 {
            let next = self.blocks.remove(number + 1);
            self.blocks[number].members.extend(next.members);
            self.rebuild_totals(number);
        } else {
            self.adjust_totals(number, -1);
        }
        name
    }

    fn adjust_totals(&mut self, mut number: usize, change: isize) {
        while let Some(block) = self.blocks.get_mut(number) {
            block.total = block.total.wrapping_add_signed(change);
            number += span(number);
        }
    }

    /// Updates the tree after the blocks from `first` on have moved.
    fn rebuild_totals(&mut self, first: usize) {
        for number in first..self.blocks.len() {
            let children = (0..number.trailing_ones()).map(|level| number - (1 << level));
            let below: usize = children.map(|child| self.blocks[child].total).sum();
            self.blocks[number].total = below + self.blocks[number].members.len();
        }
    }

    fn members_before(&self, mut block: usize) -> usize {
        let mut members = 0;
        while block > 0 {
            members += self.blocks[block - 1].total;
            block -= span(block - 1);
        }
        members
    }

    /// How many members come before a member.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let (block, place) = self.find(self.score(member)?, member);
        Some(self.members_before(block) + place.ok()?)
    }

    /// How many members, from the first, are before something. What is not before it must not
    /// be followed by a member that is.
    pub fn count_while(&self, is_before: impl Fn(f64, &[u8]) -> bool) -> usize {
        let is_before = |member: &Member| is_before(member.0, &member.1);
        let block =
            self.blocks.partition_point(|block| block.members.last().is_some_and(&is_before));
        let within = self.blocks.get(block).map_or(0, |it| it.members.partition_point(&is_before));
        self.members_before(block) + within
    }

    /// The members with these ranks.
    pub fn range(&self, ranks: std::ops::Range<usize>) -> Range<'_> {
        let end = ranks.end.min(self.scores.len());
        let left = end.saturating_sub(ranks.start);
        Range { set: self, front: self.locate(ranks.start), back: self.locate(end), left }
    }

    /// The block and the place there of a rank.
    fn locate(&self, mut rank: usize) -> (usize, usize) {
        let mut number = 0;
        for level in (0..=self.blocks.len().max(1).ilog2()).rev() {
            let next = number + (1 << level);
            if let Some(block) = self.blocks.get(next - 1).filter(|block| block.total <= rank) {
                (number, rank) = (next, rank - block.total);
            }
        }
        (number, rank)
    }

    pub fn iter(&self) -> Range<'_> {
        self.range(0..self.scores.len())
    }

    pub fn scan(
        &self,
        cursor: Cursor,
        count: usize,
    ) -> (impl Iterator<Item = (&[u8], f64)>, Cursor) {
        let (range, next) = cursor.step(self.scores.len(), count);
        let at = |number| self.scores.get_index(number).map(|(name, score)| (&**name, *score));
        (range.filter_map(at), next)
    }
}

/// Members by rank, from both ends.
pub struct Range<'a> {
    set: &'a SortedSet,
    front: (usize, usize),
    /// Behind the last one.
    back: (usize, usize),
    left: usize,
}

impl<'a> Iterator for Range<'a> {
    type Item = (&'a [u8], f64);

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let (block, place) = self.front;
        let members = &self.set.blocks[block].members;
        self.front = if place + 1 < members.len() { (block, place + 1) } else { (block + 1, 0) };
        let (score, name) = &members[place];
        Some((name, *score))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let (block, place) = self.back;
        self.back = match place.checked_sub(1) {
            Some(place) => (block, place),
            None => (block - 1, self.set.blocks[block - 1].members.len() - 1),
        };
        let (score, name) = &self.set.blocks[self.back.0].members[self.back.1];
        Some((name, *score))
    }
}

impl ExactSizeIterator for Range<'_> {}

impl Collection for SortedSet {
    const KIND: Kind = Kind::SortedSet;

    fn of(object: &Object) -> Option<&Self> {
        if let Object::SortedSet(it) = object { Some(it) } else { None }
    }

    fn of_mut(object: &mut Object) -> Option<&mut Self> {
        if let Object::SortedSet(it) = object { Some(it) } else { None }
    }

    fn into_object(self) -> Object {
        Object::SortedSet(self)
    }

    fn len(&self) -> usize {
        self.scores.len()
    }

    fn memory(&self) -> usize {
        // Blocks are three quarters full, on average.
        let order = self.scores.len() * size_of::<Member>() * 4 / 3;
        self.payload + order + table::<(Arc<[u8]>, f64)>(self.scores.capacity())
    }

    fn edits(&self) -> u32 {
        self.edits.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_is_that_of_a_sorted_list_whatever_happens() {
        let mut set = SortedSet::default();
        let mut model: Vec<(i64, String)> = Vec::new();
        let mut random = 12_345_u64;
        for _ in 0..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let name = (random >> 33) % 3_000;
            let name = name.to_string();
            let score = (random >> 50) as i64 % 500;
            model.retain(|(_, other)| *other != name);
            if random >> 60 < 5 {
                set.remove(name.as_bytes());
            } else {
                set.set(name.as_bytes(), score as f64);
                model.push((score, name));
            }
        }
        model.sort();
        let expected = |range: std::ops::Range<usize>| -> Vec<(&[u8], f64)> {
            model[range].iter().map(|(score, name)| (name.as_bytes(), *score as f64)).collect()
        };
        assert_eq!(set.iter().collect::<Vec<_>>(), expected(0..model.len()));
        assert_eq!(set.range(100..900).collect::<Vec<_>>(), expected(100..900));
        let mut backwards: Vec<_> = set.range(100..900).rev().collect();
        backwards.reverse();
        assert_eq!(backwards, expected(100..900));
        for (rank, (_, name)) in model.iter().enumerate() {
            assert_eq!(set.rank(name.as_bytes()), Some(rank));
        }
        let below = model.iter().filter(|(score, _)| *score < 250).count();
        assert_eq!(set.count_while(|score, _| score < 250.0), below);
        while !model.is_empty() {
            let rank = model.len() * (model.len() % 3) / 3;
            let (score, name) = model.remove(rank);
            assert_eq!(set.rank(name.as_bytes()), Some(rank));
            assert_eq!(set.range(0..rank + 1).next_back(), Some((name.as_bytes(), score as f64)));
            set.remove(name.as_bytes());
        }
    }
}
