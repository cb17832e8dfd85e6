//! Owner numbers of ring operations ([`hostio::Token::owner`]). The number alone tells which part
//! of the thread a completion belongs to.

use std::collections::BTreeMap;

pub(crate) const POOL: u32 = 0;
pub(crate) const LISTENER: u32 = 1;
/// Connections have the even numbers from here on, front-ends the odd ones.
const FIRST_CONNECTION: u32 = 2;
const FIRST_FRONTEND: u32 = 3;
/// A front-end's request ids begin with its owner number, and the upper half of the ids is
/// reserved for the control plane.
const LAST: u32 = u32::MAX / 2;

/// The part of the thread that submitted an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    Pool,
    Listener,
    Connection(u32),
    Frontend(u32),
}

impl From<u32> for Owner {
    fn from(number: u32) -> Self {
        match number {
            POOL => Self::Pool,
            LISTENER => Self::Listener,
            _ if number.is_multiple_of(2) => Self::Connection(number),
            _ => Self::Frontend(number),
        }
    }
}

/// Allocates the owner numbers of one part round-robin, so that a number is reused as late as
/// possible.
pub(crate) struct OwnerNumbers {
    first: u32,
    next: u32,
}

impl OwnerNumbers {
    pub(crate) fn for_connections() -> Self {
        Self { first: FIRST_CONNECTION, next: FIRST_CONNECTION }
    }

    pub(crate) fn for_frontends() -> Self {
        Self { first: FIRST_FRONTEND, next: FIRST_FRONTEND }
    }

    /// Returns the next number that is not a key of `in_use`.
    pub(crate) fn allocate<T>(&mut self, in_use: &BTreeMap<u32, T>) -> u32 {
        loop {
            let number = self.next;
            self.next = if number + 2 <= LAST { number + 2 } else { self.first };
            if !in_use.contains_key(&number) {
                return number;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_wrap_around_within_their_part_and_skip_those_in_use() {
        let in_use = BTreeMap::from([(FIRST_CONNECTION, ()), (FIRST_FRONTEND, ())]);
        let mut connections = OwnerNumbers { next: LAST - 1, ..OwnerNumbers::for_connections() };
        let mut frontends = OwnerNumbers { next: LAST, ..OwnerNumbers::for_frontends() };
        for (connection, frontend) in [(LAST - 1, LAST), (4, 5), (6, 7)] {
            assert_eq!(Owner::from(connections.allocate(&in_use)), Owner::Connection(connection));
            assert_eq!(Owner::from(frontends.allocate(&in_use)), Owner::Frontend(frontend));
        }
    }
}
