//! The requests that await an answer. Requesters take turns, so one that submits many requests delays
//! only itself.

use std::collections::{BTreeMap, VecDeque};

#[derive(Debug, PartialEq, Eq)]
pub struct Pending {
    /// The user name, with the node for a pod's token.
    pub requester: String,
    /// The name of the CertificateSigningRequest.
    pub name: String,
}

/// The names of each requester's requests, with the next one first.
#[derive(Default)]
pub struct Queue(BTreeMap<String, VecDeque<String>>);

impl Queue {
    /// Adds a request before the older ones, whose clients may have stopped waiting.
    pub fn push(&mut self, request: Pending) {
        let names = self.0.entry(request.requester).or_default();
        if !names.contains(&request.name) {
            names.push_front(request.name);
        }
    }

    /// Adds a request whose answer has failed behind the others.
    pub fn retry(&mut self, request: Pending) {
        self.0.entry(request.requester).or_default().push_back(request.name);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes one request of each requester.
    pub fn next_round(&mut self) -> Vec<Pending> {
        let mut round = Vec::new();
        for (requester, names) in &mut self.0 {
            if let Some(name) = names.pop_front() {
                round.push(Pending { requester: requester.clone(), name });
            }
        }
        self.0.retain(|_, names| !names.is_empty());
        round
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str) -> Pending {
        Pending { requester: name[..1].to_owned(), name: name.to_owned() }
    }

    #[test]
    fn neither_a_busy_requester_nor_a_failing_request_delays_the_others() {
        let mut queue = Queue::default();
        for name in ["a1", "b1", "a2", "a1"] {
            queue.push(request(name));
        }
        assert_eq!(queue.next_round(), ["a2", "b1"].map(request));
        queue.retry(request("a2"));
        assert_eq!(queue.next_round(), [request("a1")]);
        assert_eq!(queue.next_round(), [request("a2")]);
        assert!(queue.is_empty());
    }
}
