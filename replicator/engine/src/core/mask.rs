//! A bit set of members.

/// The maximum number of replicas that an engine can track.
pub const MAX_MEMBERS: usize = u16::BITS as usize;

/// A set of members, by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mask(u16);

impl Mask {
    pub const EMPTY: Self = Self(0);

    /// The indices of the `members` that satisfy `predicate`.
    pub(super) fn of<M>(members: &[M], predicate: impl Fn(&M) -> bool) -> Self {
        let mut bits = 0;
        for member in members.iter().rev() {
            bits = bits << 1 | u16::from(predicate(member));
        }
        Self(bits)
    }

    pub const fn one(member: usize) -> Self {
        Self(1 << member)
    }

    pub const fn has(self, member: usize) -> bool {
        self.0 & (1 << member) != 0
    }

    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub const fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub fn add(&mut self, member: usize) {
        self.0 |= 1 << member;
    }

    pub fn remove(&mut self, member: usize) {
        self.0 &= !(1 << member);
    }

    pub const fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The intersection of both sets.
    pub const fn common(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }

    /// Iterates over the indices in ascending order.
    pub fn iter(mut self) -> impl Iterator<Item = usize> {
        core::iter::from_fn(move || {
            if self.is_empty() {
                return None;
            }
            let member = self.0.trailing_zeros() as usize;
            self.remove(member);
            Some(member)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_a_set() {
        let mut odd = Mask::default();
        let low = Mask::one(0).with(Mask::one(1));
        for member in (0..16).filter(|member| member % 2 == 1) {
            odd.add(member);
        }
        let members = |mask: Mask| mask.iter().collect::<Vec<_>>();
        assert_eq!((members(low), odd.len(), Mask::default().is_empty()), (vec![0, 1], 8, true));
        assert_eq!(members(low.with(Mask::one(1))), [0, 1]);
        assert_eq!((members(odd.common(low)), members(low.without(odd))), (vec![1], vec![0]));
        odd.remove(1);
        odd.remove(2);
        assert!(odd.common(low).is_empty() && odd.has(15) && !odd.has(1));
    }
}
