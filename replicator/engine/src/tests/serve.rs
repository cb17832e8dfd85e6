//! The replicas' side of the test world: it connects the links to the hosts, and injects faults.

use super::host::{Image, Latency};
use super::world::{Event, SessionKey, World};
use crate::LinkId;
use core::time::Duration;
use store::{Input, Output, SessionId};
use wire::{Hello, Request};

fn session_of((slot, link): SessionKey) -> SessionId {
    SessionId((slot as u64) << 32 | link)
}

fn key_of(session: SessionId) -> SessionKey {
    ((session.0 >> 32) as usize, session.0 & u64::from(u32::MAX))
}

impl World {
    // ---- faults ------------------------------------------------------------------------------

    /// Breaks all links of the replica and drops the messages in flight. Both sides notice within
    /// `notice`.
    pub(super) fn cut(&mut self, replica: usize, notice: Duration) {
        let keys: Vec<SessionKey> =
            self.links.iter().filter(|(_, r)| **r == replica).map(|(key, _)| *key).collect();
        for key in keys {
            self.links.remove(&key);
            self.queue.retain(|_, event| !matches!(event,
                Event::Hello { key: k, .. } | Event::Request { key: k, .. } | Event::Reply { key: k, .. } if *k == key));
            let bound = u64::try_from(notice.as_nanos()).unwrap().max(1);
            let due = self.now.after(Duration::from_nanos(self.rng.below(bound)));
            self.post(due, Event::Broken { key });
            self.post(due, Event::Closed { key });
        }
    }

    /// Kills the replica's process, or with `power` its whole host.
    pub(super) fn kill(&mut self, replica: usize, power: bool) {
        self.cut(replica, Duration::from_millis(5));
        if power {
            self.replicas[replica].lose_power();
            self.history.power_lost();
            self.power_lost[replica] = Some(self.history.clock);
        } else if self.replicas[replica].alive {
            self.replicas[replica].kill();
        }
    }

    pub(super) fn revive(&mut self, replica: usize) {
        self.replicas[replica].revive(self.now);
    }

    /// Reboots the replica's host, while its links still look healthy for a while.
    pub(super) fn reboot_unnoticed(&mut self, replica: usize) {
        self.cut(replica, Duration::from_secs(60));
        self.kill(replica, true);
        self.revive(replica);
    }

    /// Restarts the replica's process on another image of its pool.
    pub(super) fn restore(&mut self, replica: usize, image: Image) {
        self.cut(replica, Duration::from_millis(5));
        self.replicas[replica].restore(image);
        self.revive(replica);
    }

    /// Never shortens a silence, because new messages would overtake those that it holds back.
    pub(super) fn silence(&mut self, replica: usize, time: Duration) {
        let link = &mut self.replicas[replica].link;
        link.silent_until = link.silent_until.max(self.now.after(time));
    }

    pub(super) fn is_linked(&self, replica: usize) -> bool {
        self.links.values().any(|linked| *linked == replica)
    }

    // ---- service -----------------------------------------------------------------------------

    pub(super) fn hello(&mut self, key: SessionKey, hello: Hello) {
        let Some(index) = self.links.get(&key).copied() else { return };
        if !self.replicas[index].alive {
            self.links.remove(&key);
            return self.post(self.now, Event::Broken { key });
        }
        self.feed(index, Input::Open { session: session_of(key), hello }, Duration::ZERO);
        self.step(key.0, crate::Input::Connected { link: LinkId(key.1) });
    }

    pub(super) fn request(&mut self, key: SessionKey, seq: u64, request: Request) {
        let Some(index) = self.links.get(&key).copied() else { return };
        let session = session_of(key);
        let link = &mut self.replicas[index].link;
        link.request_arrived(session, seq, &request);
        let extra = (link.slow_disk)(&request);
        self.feed(index, Input::Request { session, seq, request }, extra);
    }

    /// The replica's host learns that a link has ended.
    pub(super) fn closed(&mut self, key: SessionKey) {
        self.links.remove(&key);
        let session = session_of(key);
        if let Some(index) = self.replicas.iter().position(|host| host.has_session(session)) {
            self.feed(index, Input::Disconnected { session }, Duration::ZERO);
        }
    }

    /// Completes the host's next disk operation, or fires its timer.
    pub(super) fn wake(&mut self, index: usize) {
        let latency = self.disk_latency(Duration::ZERO);
        self.replicas[index].wake(self.now, latency);
        self.forward_outputs(index);
    }

    /// The disk operations that `input` starts take `extra` longer than usual.
    fn feed(&mut self, index: usize, input: Input, extra: Duration) {
        let latency = self.disk_latency(extra);
        self.replicas[index].step(self.now, input, latency);
        self.forward_outputs(index);
    }

    fn disk_latency(&self, extra: Duration) -> Latency {
        let (least, most) = self.disk;
        Latency {
            least: Duration::from_nanos(least) + extra,
            most: Duration::from_nanos(most) + extra,
        }
    }

    /// Puts what the host's store has to say on the links that are still intact.
    pub(super) fn forward_outputs(&mut self, index: usize) {
        for output in self.replicas[index].take_outputs() {
            match output {
                Output::Reply { session, seq, reply } => {
                    let key = key_of(session);
                    let transit = self.replicas[index].link.send_reply(session, seq, reply);
                    if self.links.contains_key(&key) {
                        let due = self.ordered(key, false).after(transit.delay);
                        self.post(due, Event::Reply { key, seq, reply: transit.reply });
                    }
                }
                Output::CloseSession { session } if self.links.contains_key(&key_of(session)) => {
                    let key = key_of(session);
                    let due = self.ordered(key, false).after(self.replicas[index].link.late);
                    self.post(due, Event::Broken { key });
                }
                _ => {}
            }
        }
    }
}
