//! A fair queue over links, with three lanes.
//!
//! Within a lane, links get equal shares of the cost, by start-time fair queueing (Goyal, Vin and
//! Cheng, 1996): a link that was idle is served next. Items of one link and lane stay in order.

use std::collections::{BTreeMap, VecDeque};

/// While both lanes are busy, bulk work gets this many times the share of background work.
const BULK_WEIGHT: i64 = 2;

/// The priority of a read or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Small requests of a link that has few of them. They go first. They also have a window of
    /// their own, so they cannot starve the other lanes.
    Small,
    /// All other I/O of applications.
    Bulk,
    /// Resyncs and scrubs. Together they get one share, however many there are.
    Background,
}

/// How an item is ordered against the other items of its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Overtakes everything.
    Urgent,
    /// Overtakes everything but barriers.
    Immediate,
    /// Leaves after all earlier items, and before all later ones that are not urgent.
    Barrier,
    /// Like a barrier, but overtakes the background lane.
    ForegroundBarrier,
    /// Waits for its turn in a lane.
    Queued(Lane),
}

struct Link<T> {
    lanes: [VecDeque<T>; 3],
    /// For each lane, the virtual time at which the link's next item starts.
    start: [u64; 3],
    /// A barrier that waits for `lanes` to empty, and the items behind it.
    held: VecDeque<(Class, T)>,
}

impl<T> Default for Link<T> {
    fn default() -> Self {
        Self { lanes: Default::default(), start: [0; 3], held: VecDeque::new() }
    }
}

impl<T> Link<T> {
    /// Whether a barrier of this class has to wait for an item in the lanes.
    fn blocks(&self, class: Class) -> bool {
        let awaited: &[Lane] = match class {
            Class::Barrier => &[Lane::Small, Lane::Bulk, Lane::Background],
            Class::ForegroundBarrier => &[Lane::Small, Lane::Bulk],
            Class::Urgent | Class::Immediate | Class::Queued(_) => &[],
        };
        awaited.iter().any(|lane| !self.lanes[*lane as usize].is_empty())
    }
}

/// The place of a link in a lane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    start: u64,
    link: u64,
}

/// The links that have items in one lane, in the order of their turns. A link that has been served moves
/// from near the front to near the back, which is cheap in a deque.
#[derive(Default)]
struct Turns(VecDeque<Turn>);

impl Turns {
    fn insert(&mut self, turn: Turn) {
        if self.0.back().is_none_or(|last| *last < turn) {
            return self.0.push_back(turn);
        }
        self.0.insert(self.0.partition_point(|other| *other < turn), turn);
    }

    fn remove(&mut self, link: u64) {
        if self.0.front().is_some_and(|first| first.link == link) {
            self.0.pop_front();
        } else {
            self.0.retain(|turn| turn.link != link);
        }
    }
}

pub(crate) struct FairQueue<T> {
    links: BTreeMap<u64, Link<T>>,
    /// Items that wait for nothing.
    ready: VecDeque<(u64, T)>,
    /// By lane.
    turns: [Turns; 3],
    /// For each lane, the start time of the last item served.
    clock: [u64; 3],
    /// How far the bulk lane is ahead of the background lane, in weighted cost.
    bulk_lead: i64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            links: BTreeMap::new(),
            ready: VecDeque::new(),
            turns: Default::default(),
            clock: [0; 3],
            bulk_lead: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn push(&mut self, id: u64, class: Class, item: T) {
        let link = self.links.entry(id).or_default();
        match class {
            Class::Urgent => self.ready.push_back((id, item)),
            _ if !link.held.is_empty() || link.blocks(class) => link.held.push_back((class, item)),
            Class::Barrier | Class::ForegroundBarrier | Class::Immediate => {
                self.ready.push_back((id, item));
            }
            Class::Queued(lane) => {
                let lane = lane as usize;
                if link.lanes[lane].is_empty() {
                    link.start[lane] = link.start[lane].max(self.clock[lane]);
                    self.turns[lane].insert(Turn { start: link.start[lane], link: id });
                }
                link.lanes[lane].push_back(item);
            }
        }
    }

    /// Takes an item that waits for nothing. The caller must take all of them before each turn.
    pub(crate) fn pop_ready(&mut self) -> Option<(u64, T)> {
        self.ready.pop_front()
    }

    /// Whether no item is queued. One that is held is always behind an item in a lane.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.turns.iter().all(|turns| turns.0.is_empty())
    }

    pub(crate) fn is_waiting(&self, lane: Lane) -> bool {
        !self.turns[lane as usize].0.is_empty()
    }

    /// Chooses the next turn among the lanes that are `open` and the links that are `eligible`.
    pub(crate) fn turn(
        &mut self,
        open: impl Fn(Lane) -> bool,
        eligible: impl Fn(Lane, u64) -> bool,
    ) -> Option<(Lane, u64, &mut T)> {
        let order = if self.bulk_lead > 0 {
            [Lane::Small, Lane::Background, Lane::Bulk]
        } else {
            [Lane::Small, Lane::Bulk, Lane::Background]
        };
        let mut lanes = order.into_iter().filter(|lane| self.is_waiting(*lane) && open(*lane));
        let (lane, id) = lanes.find_map(|lane| {
            let mut links = self.turns[lane as usize].0.iter().map(|turn| turn.link);
            Some((lane, links.find(|id| eligible(lane, *id))?))
        })?;
        Some((lane, id, self.links.get_mut(&id)?.lanes[lane as usize].front_mut()?))
    }

    /// Ends a turn that had this `cost`. If its item is `finished`, removes and returns it.
    pub(crate) fn served(&mut self, lane: Lane, id: u64, cost: u64, finished: bool) -> Option<T> {
        // A lane that was empty or closed saves up no more than one turn.
        let weighted = cost as i64;
        self.bulk_lead = match lane {
            Lane::Small => self.bulk_lead,
            Lane::Bulk => self.bulk_lead.min(0) + weighted,
            Lane::Background => self.bulk_lead.max(0) - weighted * BULK_WEIGHT,
        };
        let link = self.links.get_mut(&id)?;
        let lane = lane as usize;
        self.turns[lane].remove(id);
        self.clock[lane] = self.clock[lane].max(link.start[lane]);
        link.start[lane] = self.clock[lane] + cost;
        let item = if finished { link.lanes[lane].pop_front() } else { None };
        if !link.lanes[lane].is_empty() {
            self.turns[lane].insert(Turn { start: link.start[lane], link: id });
        } else if link.held.front().is_some_and(|(class, _)| !link.blocks(*class)) {
            for (class, item) in core::mem::take(&mut link.held) {
                self.push(id, class, item);
            }
        }
        item
    }

    /// Drops a link and its items.
    pub(crate) fn remove(&mut self, id: u64) {
        self.links.remove(&id);
        for turns in &mut self.turns {
            turns.remove(id);
        }
        self.ready.retain(|(other, _)| *other != id);
    }
}
