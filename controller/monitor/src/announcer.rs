//! Decides when a message becomes an Event.

use crate::messages::{self, Message, Subject, Topic};
use crate::report::Report;
use core::time::Duration;
use health::kubernetes::last_seen;
use k8s_openapi::api::core::v1::Event;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Kubernetes deletes an Event after an hour, so one that is still true is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The most Events of one round. The others follow in later rounds.
const MAX_EVENTS: usize = 50;

/// Remembers what was said. Only the pod that writes the Events has one.
#[derive(Default)]
pub struct Announcer {
    /// The messages of the previous round.
    previous: BTreeMap<Subject, Message>,
    announced: BTreeMap<Subject, Announced>,
}

struct Announced {
    topic: Topic,
    repeat_at: Instant,
}

impl Announcer {
    /// Takes over from the pods that have written `events`, so that it announces the end of their findings.
    pub fn continuing(mut events: Vec<Event>, now: Instant) -> Self {
        events.sort_by_key(last_seen);
        let mut announcer = Self::default();
        for (subject, message) in events.iter().filter_map(messages::of_event) {
            announcer.record(subject, &message, now);
        }
        // What those pods said may be about to expire, and an Event does not show all of its topic.
        announcer.announced.values_mut().for_each(|announced| announced.repeat_at = now);
        announcer
    }

    /// The Events to write after a round. A state must have lasted for two rounds, which hides a restart.
    pub fn due(&mut self, report: &Report, now: Instant) -> Vec<(Subject, Message)> {
        let current = messages::of_report(report);
        let mut due = Vec::new();
        for (subject, message) in &current {
            let has_lasted =
                self.previous.get(subject).is_some_and(|old| old.topic == message.topic);
            let is_known = self.announced.get(subject).is_some_and(|announced| {
                Some(announced.topic) == message.topic && now < announced.repeat_at
            });
            if has_lasted && !is_known {
                due.push((subject.clone(), message.clone()));
            }
        }
        for (subject, announced) in &self.announced {
            let is_gone = !current.contains_key(subject) && !self.previous.contains_key(subject);
            if is_gone && !report.may_hide(announced.topic.root) {
                due.push((subject.clone(), Message::over(announced.topic)));
            }
        }
        self.previous = current;
        due.truncate(MAX_EVENTS);
        due
    }

    /// Notes that an Event was written.
    pub fn record(&mut self, subject: Subject, message: &Message, at: Instant) {
        let repeat_at = at + REPEAT_INTERVAL;
        match message.topic {
            Some(topic) => self.announced.insert(subject, Announced { topic, repeat_at }),
            None => self.announced.remove(&subject),
        };
    }
}
