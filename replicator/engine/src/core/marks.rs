//! Tracks which members have the current ISR mark (R30). `isr_mark.rs` has the protocol.

use super::mask::Mask;

#[derive(Debug, Default)]
pub(super) struct Marks {
    number: u32,
    listed: Mask,
    write_back: bool,
    /// Whether an earlier mark that is still stored may list a member that this one does not.
    drops_member: bool,
    /// The members that have been sent the mark and have not answered.
    sending: Mask,
    /// The members on which it is durable.
    stored: Mask,
}

impl Marks {
    pub fn number(&self) -> u32 {
        self.number
    }

    pub fn listed(&self) -> Mask {
        self.listed
    }

    pub fn drops_member(&self) -> bool {
        self.drops_member
    }

    /// Makes `listed` the members of the current mark, and returns those that have yet to store it.
    pub fn list(&mut self, listed: Mask, write_back: bool) -> Mask {
        if (listed, write_back) != (self.listed, self.write_back) {
            let is_first = self.listed.is_empty();
            let was_pending = self.drops_member && !self.listed.without(self.stored).is_empty();
            let drops_member = is_first || was_pending || !self.listed.without(listed).is_empty();
            *self = Self {
                number: self.number + 1,
                listed,
                write_back,
                drops_member,
                ..Self::default()
            };
        }
        listed.without(self.stored)
    }

    /// Returns those of `members` to which the mark is not on its way, and notes that it now is.
    pub fn start_sending(&mut self, members: Mask) -> Mask {
        let new = members.without(self.sending);
        self.sending = self.sending.with(new);
        new
    }

    pub fn answered(&mut self, number: u32, member: usize, stored: bool) {
        if number == self.number {
            self.sending.remove(member);
            if stored {
                self.stored.add(member);
            }
        }
    }
}
