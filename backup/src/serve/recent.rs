//! A small cache that drops what was used least recently.

use std::collections::VecDeque;

pub struct Recent<T> {
    /// The most recently used first.
    entries: VecDeque<(u32, T)>,
    capacity: usize,
}

impl<T: Clone> Recent<T> {
    pub fn new(capacity: usize) -> Self {
        Self { entries: VecDeque::new(), capacity }
    }

    pub fn get(&mut self, number: u32) -> Option<T> {
        let position = self.entries.iter().position(|(key, _)| *key == number)?;
        let (_, value) = self.entries.remove(position)?;
        self.entries.push_front((number, value.clone()));
        Some(value)
    }

    pub fn insert(&mut self, number: u32, value: T) {
        self.entries.push_front((number, value));
        self.entries.truncate(self.capacity);
    }
}
