//! Entries one behind the other, in segments that are taken and given back as a whole.
//!
//! An entry that is overwritten or removed stays where it is, marked as dead, until its
//! segment is emptied: what lives is appended to another one. Segments of a queue are in the
//! order in which they were begun, so the first one has the oldest entries.

use std::collections::BTreeMap;

use crate::item::{GRAIN, HEADER, Header, Key, is_dead, mark_dead};

/// Bytes of a segment.
pub const SEGMENT: usize = 64 * 1024;
const GRAINS: u32 = (SEGMENT / GRAIN) as u32;
/// Segments that are kept for the next ones that are needed.
const SPARE: usize = 2;

/// Where an entry is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place(u32);

impl Place {
    fn new(segment: u32, offset: usize) -> Self {
        Self(segment * GRAINS + (offset / GRAIN) as u32)
    }

    pub fn segment(self) -> u32 {
        self.0 / GRAINS
    }

    fn offset(self) -> usize {
        (self.0 % GRAINS) as usize * GRAIN
    }
}

/// Which queue an entry waits in for its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Queue {
    /// Entries that nobody has asked for twice.
    Young = 0,
    Main = 1,
    /// What was moved since its old segment was mostly dead; as old as that one.
    Moved = 2,
}

pub struct Segment {
    bytes: Box<[u8]>,
    /// Bytes that are taken, from the beginning.
    pub end: usize,
    /// Those of them that are dead.
    pub dead: usize,
    pub queue: Queue,
    /// Its place in the queue.
    pub order: u64,
}

/// See the [module](self).
#[derive(Default)]
pub struct Segments {
    all: Vec<Option<Segment>>,
    free: Vec<u32>,
    spare: Vec<Box<[u8]>>,
    /// The segments of both queues by age.
    queues: [BTreeMap<u64, u32>; 2],
    /// Those that are appended to.
    open: [Option<u32>; 3],
    last_order: u64,
    /// Segments in use.
    count: usize,
    /// Dead bytes in them.
    dead: usize,
    /// Bytes of entries in them, dead or not.
    filled: usize,
}

impl Segments {
    /// Bytes in segments, taken or not.
    pub fn bytes(&self) -> usize {
        (self.count + self.spare.len()) * SEGMENT + self.all.capacity() * size_of::<Segment>()
    }

    pub fn dead(&self) -> usize {
        self.dead
    }

    /// The part of [`Segments::bytes`] that holds no live entry.
    pub fn unused(&self) -> usize {
        (self.count + self.spare.len()) * SEGMENT - self.filled + self.dead
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Segments of a queue.
    pub fn len(&self, queue: Queue) -> usize {
        self.queues[queue as usize].len()
    }

    /// The segment with the oldest entries of a queue.
    pub fn oldest(&self, queue: Queue) -> Option<u32> {
        self.queues[queue as usize].first_key_value().map(|(_, segment)| *segment)
    }

    /// Any segment, by a random number.
    pub fn any(&self, random: u64) -> Option<u32> {
        let wanted = random as usize % self.all.len().max(1);
        let number = (wanted..self.all.len()).chain(0..wanted).find(|it| self.all[*it].is_some());
        number.map(|number| number as u32)
    }

    /// The first segment of a queue from such an order on.
    pub fn from(&self, queue: Queue, order: u64) -> Option<u32> {
        self.queues[queue as usize].range(order..).next().map(|(_, segment)| *segment)
    }

    pub fn segment(&self, number: u32) -> Option<&Segment> {
        self.all.get(number as usize)?.as_ref()
    }

    /// The queue of an entry.
    pub fn queue(&self, place: Place) -> Queue {
        self.at(place).queue
    }

    fn at(&self, place: Place) -> &Segment {
        self.all[place.segment() as usize].as_ref().expect("a place is in a segment in use")
    }

    fn at_mut(&mut self, place: Place) -> &mut Segment {
        self.all[place.segment() as usize].as_mut().expect("a place is in a segment in use")
    }

    fn header_bytes(&self, place: Place) -> &[u8; HEADER] {
        header_at(&self.at(place).bytes, place.offset())
    }

    pub fn header(&self, place: Place) -> Header {
        Header::read(self.header_bytes(place))
    }

    /// Changes a header. The sizes must stay what they are, but for unused bytes.
    pub fn set_header(&mut self, place: Place, header: &Header) {
        let bytes = &mut self.at_mut(place).bytes[place.offset()..];
        header.write(bytes.first_chunk_mut().expect("a header is in its segment"));
    }

    /// Whether the entry there has this key.
    #[inline]
    pub fn has_key(&self, place: Place, key: Key) -> bool {
        let bytes = &self.at(place).bytes[place.offset()..];
        let length = usize::from(u16::from_le_bytes([bytes[0], bytes[1]]));
        length == key.name.len()
            && bytes[4] >> 2 & 0xF == key.database
            && bytes[HEADER..HEADER + length] == *key.name
    }

    pub fn key(&self, place: Place) -> Key<'_> {
        key_at(&self.at(place).bytes, place.offset())
    }

    pub fn value(&self, place: Place) -> &[u8] {
        let header = self.header(place);
        let start = place.offset() + HEADER + usize::from(header.key);
        &self.at(place).bytes[start..start + usize::from(header.value)]
    }

    /// The bytes of an entry's value, with those behind it that it may grow into.
    pub fn value_mut(&mut self, place: Place) -> &mut [u8] {
        let header = self.header(place);
        let start = place.offset() + HEADER + usize::from(header.key);
        let end = place.offset() + header.size();
        &mut self.at_mut(place).bytes[start..end]
    }

    /// Appends an entry; its value is `parts`, one behind the other.
    pub fn append(
        &mut self,
        queue: Queue,
        header: &Header,
        key: &[u8],
        parts: [&[u8]; 2],
    ) -> Place {
        let size = header.size();
        let number = self.room(queue, size);
        let segment = self.all[number as usize].as_mut().expect("an open segment is in use");
        let offset = segment.end;
        let bytes = &mut segment.bytes[offset..offset + size];
        header.write(bytes.first_chunk_mut().expect("an entry is longer than its header"));
        let mut at = HEADER;
        for part in [key, parts[0], parts[1]] {
            bytes[at..at + part.len()].copy_from_slice(part);
            at += part.len();
        }
        segment.end += size;
        self.filled += size;
        Place::new(number, offset)
    }

    /// The open segment of a queue, with room for so much.
    fn room(&mut self, queue: Queue, size: usize) -> u32 {
        if let Some(number) = self.open[queue as usize] {
            let segment = self.all[number as usize].as_ref().expect("an open segment is in use");
            if segment.end + size <= SEGMENT {
                return number;
            }
            self.open[queue as usize] = None;
            self.give_back_if_dead(number);
        }
        self.last_order += 1;
        self.begin(queue, queue, self.last_order)
    }

    fn begin(&mut self, open: Queue, queue: Queue, order: u64) -> u32 {
        let bytes = self.spare.pop().unwrap_or_else(|| vec![0; SEGMENT].into_boxed_slice());
        let segment = Segment { bytes, end: 0, dead: 0, queue, order };
        let number = self.free.pop().unwrap_or_else(|| {
            self.all.push(None);
            (self.all.len() - 1) as u32
        });
        self.all[number as usize] = Some(segment);
        self.queues[queue as usize].insert(order, number);
        self.open[open as usize] = Some(number);
        self.count += 1;
        number
    }

    /// What is appended to [`Queue::Moved`] from now on goes where that segment was, which is
    /// about to be emptied, unless a segment for such entries is open.
    pub fn move_from(&mut self, taken: &Taken) {
        if self.open[Queue::Moved as usize].is_none() {
            self.begin(Queue::Moved, taken.queue, taken.order);
        }
    }

    /// Ends the segment of what was moved: what comes now belongs elsewhere.
    pub fn end_moving(&mut self) {
        if let Some(number) = self.open[Queue::Moved as usize].take() {
            self.give_back_if_dead(number);
        }
    }

    /// Whether so much fits behind what was moved before.
    pub fn can_move(&self, size: usize, queue: Queue) -> bool {
        let open = self.open[Queue::Moved as usize].and_then(|number| self.segment(number));
        open.is_some_and(|segment| segment.end + size <= SEGMENT && segment.queue == queue)
    }

    /// Nothing leads to that entry any more.
    pub fn kill(&mut self, place: Place) {
        let size = self.header(place).size();
        let segment = self.at_mut(place);
        mark_dead(&mut segment.bytes[place.offset()..]);
        segment.dead += size;
        self.dead += size;
        self.give_back_if_dead(place.segment());
    }

    fn give_back_if_dead(&mut self, number: u32) {
        let Some(segment) = self.segment(number) else { return };
        if segment.dead == segment.end && !self.open.contains(&Some(number)) {
            let taken = self.take(number);
            self.give_back(taken);
        }
    }

    /// Takes a segment out, to look at its entries and to append some of them elsewhere.
    pub fn take(&mut self, number: u32) -> Taken {
        let segment = self.all[number as usize].take().expect("only segments in use are emptied");
        for open in &mut self.open {
            if *open == Some(number) {
                *open = None;
            }
        }
        self.queues[segment.queue as usize].remove(&segment.order);
        self.count -= 1;
        self.dead -= segment.dead;
        self.filled -= segment.end;
        let Segment { bytes, end, queue, order, .. } = segment;
        Taken { bytes, end, queue, order, number }
    }

    pub fn give_back(&mut self, taken: Taken) {
        self.free.push(taken.number);
        if self.spare.len() < SPARE {
            self.spare.push(taken.bytes);
        }
    }

    /// The live entries of a segment.
    pub fn entries(&self, number: u32) -> impl Iterator<Item = (Place, Header)> {
        let segment = self.segment(number);
        let (bytes, end) = segment.map_or((&[][..], 0), |it| (&it.bytes[..], it.end));
        entries(bytes, end)
            .map(move |at| (Place::new(number, at), Header::read(header_at(bytes, at))))
    }
}

/// A segment that is being emptied. Its entries are not found any more but by it.
pub struct Taken {
    bytes: Box<[u8]>,
    end: usize,
    pub queue: Queue,
    pub order: u64,
    number: u32,
}

/// A live entry of a segment that is being emptied.
pub struct Entry<'a> {
    pub place: Place,
    pub header: Header,
    pub key: Key<'a>,
    pub value: &'a [u8],
}

impl Taken {
    pub fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        entries(&self.bytes, self.end).map(|offset| {
            let header = Header::read(header_at(&self.bytes, offset));
            let start = offset + HEADER + usize::from(header.key);
            Entry {
                place: Place::new(self.number, offset),
                header,
                key: key_at(&self.bytes, offset),
                value: &self.bytes[start..start + usize::from(header.value)],
            }
        })
    }
}

fn header_at(bytes: &[u8], offset: usize) -> &[u8; HEADER] {
    bytes[offset..].first_chunk().expect("a header is in its segment")
}

fn key_at(bytes: &[u8], offset: usize) -> Key<'_> {
    let header = Header::read(header_at(bytes, offset));
    let start = offset + HEADER;
    Key { database: header.database, name: &bytes[start..start + usize::from(header.key)] }
}

/// Where the live entries begin.
fn entries(bytes: &[u8], end: usize) -> impl Iterator<Item = usize> {
    let mut next = 0;
    std::iter::from_fn(move || {
        while next < end {
            let offset = next;
            let header = header_at(bytes, offset);
            next += Header::read(header).size();
            if !is_dead(header) {
                return Some(offset);
            }
        }
        None
    })
}
