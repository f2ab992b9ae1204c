//! The jobs of a queue that are next, in memory; the rest is in the store alone.
//!
//! What is ready at or below [`Window::loaded`] is in the window; what is above it is read
//! when the window runs low, while jobs go on to come and go. A job that is in somebody's
//! hands is in the store too, and must not be read into the window.

use std::collections::{BTreeMap, HashSet};

/// Everything is loaded.
const ALL: i64 = i64::MAX;

#[derive(Debug)]
pub(crate) struct Window<T> {
    ready: BTreeMap<i64, T>,
    /// The last place up to which everything that is ready is here.
    loaded: i64,
    /// What the jobs here may take together, if they are more than one, and what each
    /// takes.
    most: usize,
    cost: fn(&T) -> usize,
    size: usize,
    /// What the first job takes for which there was no room.
    next: usize,
    filling: Option<Filling<T>>,
    fillings: u64,
}

/// What happens beyond the loaded part while more is read.
#[derive(Debug)]
struct Filling<T> {
    number: u64,
    from: i64,
    /// What became ready up to a place, which the read may or may not have seen.
    arrived: BTreeMap<i64, T>,
    until: i64,
    /// What was deleted, which the read may have seen.
    gone: HashSet<i64>,
}

/// A read that the window waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Fill {
    number: u64,
    /// Jobs behind this place are wanted.
    pub behind: i64,
}

impl<T> Window<T> {
    /// Of a queue whose jobs are all in the store, none of them below `first`.
    pub fn unread(first: i64, most: usize, cost: fn(&T) -> usize) -> Self {
        let loaded = first.saturating_sub(1);
        let ready = BTreeMap::new();
        Self { ready, loaded, most, cost, size: 0, next: 0, filling: None, fillings: 0 }
    }

    /// Of a queue that is empty.
    pub fn empty(most: usize, cost: fn(&T) -> usize) -> Self {
        Self { loaded: ALL, ..Self::unread(0, most, cost) }
    }

    /// How much the jobs here may take from now on.
    pub fn set_most(&mut self, most: usize) {
        self.most = most;
        self.shrink();
    }

    pub fn most(&self) -> usize {
        self.most
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.ready.len()
    }

    /// Whether nothing is ready here or in the store.
    pub fn is_exhausted(&self) -> bool {
        self.ready.is_empty() && self.loaded == ALL
    }

    pub fn first(&self) -> Option<(i64, &T)> {
        self.ready.first_key_value().map(|(place, job)| (*place, job))
    }

    /// Those that are at hand, the first of all before the others.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.ready.values()
    }

    /// The places of the jobs in the window, in delivery order.
    pub fn places(&self) -> impl Iterator<Item = i64> {
        self.ready.keys().copied()
    }

    pub fn pop_first(&mut self) -> Option<(i64, T)> {
        let (place, job) = self.ready.pop_first()?;
        self.size -= (self.cost)(&job);
        Some((place, job))
    }

    /// Somebody has it in his hands.
    pub fn take(&mut self, place: i64) -> Option<T> {
        let arrived = self.filling.as_mut().and_then(|it| it.arrived.remove(&place));
        let job = self.ready.remove(&place);
        self.size -= job.as_ref().map_or(0, self.cost);
        job.or(arrived)
    }

    fn insert(&mut self, place: i64, job: T) {
        self.size += (self.cost)(&job);
        let former = self.ready.insert(place, job);
        self.size -= former.as_ref().map_or(0, self.cost);
    }

    /// A job is ready: a new one, or one that came back.
    pub fn add(&mut self, place: i64, job: T) {
        if place <= self.loaded {
            self.insert(place, job);
            self.shrink();
        } else if let Some(filling) = self.filling.as_mut().filter(|it| place <= it.until) {
            filling.arrived.insert(place, job);
            if filling.arrived.len() > self.most
                && let Some((last, _)) = filling.arrived.pop_last()
            {
                // It is read the next time.
                filling.until = last - 1;
            }
        }
    }

    fn shrink(&mut self) {
        while self.size > self.most
            && self.ready.len() > 1
            && let Some((last, job)) = self.ready.pop_last()
        {
            self.next = (self.cost)(&job);
            self.size -= self.next;
            self.loaded = last - 1;
        }
    }

    /// A job was deleted from the store.
    pub fn gone(&mut self, place: i64) {
        if let Some(filling) = &mut self.filling {
            filling.gone.insert(place);
        }
    }

    /// Everything must be read again, from `first` on.
    pub fn forget(&mut self, first: i64) {
        *self = Self { fillings: self.fillings, ..Self::unread(first, self.most, self.cost) };
    }

    /// What shall be read, if the window runs low and nothing is being read.
    pub fn wants(&mut self) -> Option<Fill> {
        // What has no room would be read again and again.
        let is_low = self.ready.is_empty()
            || self.size <= self.most / 4 && self.size + self.next <= self.most;
        if self.loaded == ALL || self.filling.is_some() || !is_low {
            return None;
        }
        self.fillings += 1;
        let (number, from) = (self.fillings, self.loaded);
        let (arrived, gone) = (BTreeMap::new(), HashSet::new());
        self.filling = Some(Filling { number, from, arrived, until: ALL, gone });
        Some(Fill { number, behind: from })
    }

    /// What was read: the first jobs behind the place, and whether these are all. Those
    /// that are `taken` are in somebody's hands.
    pub fn filled(
        &mut self,
        fill: Fill,
        jobs: Vec<(i64, T)>,
        are_all: bool,
        taken: impl Fn(i64) -> bool,
    ) {
        let is_awaited = |it: &Filling<T>| it.number == fill.number;
        let Some(filling) = self.filling.take_if(|it| is_awaited(it)) else { return };
        if filling.from != self.loaded {
            // The window has become shorter; it is read again from where it ends.
            return;
        }
        self.next = 0;
        let last = jobs.last().map_or(self.loaded, |(place, _)| *place);
        self.loaded = if are_all { filling.until } else { last.min(filling.until) };
        let loaded = self.loaded;
        for (place, job) in jobs.into_iter().take_while(|(place, _)| *place <= loaded) {
            if !taken(place) && !filling.gone.contains(&place) {
                self.insert(place, job);
            }
        }
        // These are the newer ones.
        for (place, job) in filling.arrived {
            if place <= self.loaded {
                self.insert(place, job);
            }
        }
        self.shrink();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_job_that_has_no_room_is_read_once_the_others_are_gone() {
        let jobs = || vec![(1, 1), (2, 100)];
        let mut window = Window::unread(1, 100, |size: &usize| *size);
        let fill = window.wants().unwrap();
        window.filled(fill, jobs(), true, |_| false);
        assert_eq!((window.len(), window.wants()), (1, None));
        assert_eq!(window.pop_first(), Some((1, 1)));
        let fill = window.wants().unwrap();
        assert_eq!(fill.behind, 1);
        window.filled(fill, jobs().split_off(1), true, |_| false);
        assert_eq!(window.pop_first(), Some((2, 100)));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Publish { urgent: bool },
        Deliver,
        Return(usize),
        Finish(usize),
        Claim(usize),
        BeginFill,
        Read,
        EndFill,
        Purge,
    }

    /// What was read of the store, and whether that is all there was.
    type Rows = (Vec<(i64, i64)>, bool);

    /// A queue as it is, whatever the window knows: places, and whether they are taken.
    #[derive(Default)]
    struct Queue {
        jobs: BTreeMap<i64, bool>,
        window: Option<Window<i64>>,
        next: i64,
        reading: Option<(Fill, Option<Rows>)>,
    }

    const MOST: usize = 8;
    const ROWS: usize = 5;

    impl Queue {
        fn window(&mut self) -> &mut Window<i64> {
            self.window
                .get_or_insert_with(|| Window::unread(0, MOST, |place| 1 + (place % 2) as usize))
        }

        fn ready(&self) -> impl Iterator<Item = i64> {
            self.jobs.iter().filter(|(_, taken)| !**taken).map(|(place, _)| *place)
        }

        fn taken(&self, which: usize) -> Option<i64> {
            let taken: Vec<i64> =
                self.jobs.iter().filter(|(_, it)| **it).map(|(at, _)| *at).collect();
            (!taken.is_empty()).then(|| taken[which % taken.len()])
        }

        fn read(&mut self) {
            if let Some((fill, seen @ None)) = &mut self.reading {
                let behind = self.jobs.range(fill.behind + 1..).map(|(place, _)| (*place, *place));
                let rows: Vec<_> = behind.take(ROWS).collect();
                let are_all = rows.len() < ROWS;
                *seen = Some((rows, are_all));
            }
        }

        fn step(&mut self, step: Step) {
            match step {
                Step::Publish { urgent } => {
                    self.next += 1;
                    let place = if urgent { self.next } else { 1_000_000 + self.next };
                    self.jobs.insert(place, false);
                    self.window().add(place, place);
                }
                Step::Deliver => {
                    let least = self.ready().next();
                    if let Some((place, _)) = self.window().pop_first() {
                        assert_eq!(Some(place), least, "it was not the first");
                        self.jobs.insert(place, true);
                    }
                }
                Step::Return(which) => {
                    if let Some(place) = self.taken(which) {
                        self.jobs.insert(place, false);
                        self.window().add(place, place);
                    }
                }
                Step::Finish(which) => {
                    if let Some(place) = self.taken(which) {
                        self.jobs.remove(&place);
                        self.window().gone(place);
                    }
                }
                Step::Claim(which) => {
                    let place = self.ready().nth(which % 20);
                    if let Some(place) = place {
                        self.jobs.insert(place, true);
                        self.window().take(place);
                    }
                }
                Step::BeginFill => {
                    if let Some(fill) = self.window().wants() {
                        self.reading = Some((fill, None));
                    }
                }
                Step::Read => self.read(),
                Step::EndFill => {
                    self.read();
                    if let Some((fill, Some((rows, are_all)))) = self.reading.take() {
                        let jobs = std::mem::take(&mut self.jobs);
                        self.window()
                            .filled(fill, rows, are_all, |at| jobs.get(&at) == Some(&true));
                        self.jobs = jobs;
                    }
                }
                Step::Purge => {
                    self.jobs.retain(|_, taken| *taken);
                    self.window().forget(0);
                }
            }
            let exhausted = self.window().is_exhausted();
            assert!(!exhausted || self.ready().next().is_none(), "a job was forgotten");
            assert!(self.window().len() <= MOST);
        }
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => any::<bool>().prop_map(|urgent| Step::Publish { urgent }),
            4 => Just(Step::Deliver),
            2 => any::<usize>().prop_map(Step::Return),
            2 => any::<usize>().prop_map(Step::Finish),
            1 => any::<usize>().prop_map(Step::Claim),
            2 => Just(Step::BeginFill),
            1 => Just(Step::Read),
            2 => Just(Step::EndFill),
            1 => Just(Step::Purge),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        #[test]
        fn jobs_come_in_their_order_and_none_is_forgotten_or_given_twice(
            steps in prop::collection::vec(step(), 1..120)
        ) {
            let mut queue = Queue::default();
            steps.into_iter().for_each(|step| queue.step(step));
            // What is left comes once nothing else happens.
            while queue.ready().next().is_some() {
                let before = queue.jobs.len();
                queue.step(Step::EndFill);
                queue.step(Step::BeginFill);
                queue.step(Step::EndFill);
                queue.step(Step::Deliver);
                while let Some(place) = queue.taken(0) {
                    queue.jobs.remove(&place);
                }
                prop_assert!(queue.jobs.len() < before, "no job comes any more");
            }
        }
    }
}
