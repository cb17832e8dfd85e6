//! Carries gRPC calls from the real client to the real services, over the simulated network.
//!
//! It models what TCP and HTTP/2 do to a call. A lost request or response is sent again, so a request
//! may arrive long after its caller has given up. A silent connection breaks, and a call that is
//! given up is cancelled on the server.

mod state;

pub(crate) use state::node_at;
pub use state::{Calls, Origin, control_address};

use crate::clock::{MS, Time, US};
use crate::event::Event;
use crate::net::USER_TIMEOUT;
use crate::node::Death;
use crate::world::World;
use control::Caller;
use core::time::Duration;
use credentials::{Peer, Subject};
use futures::future::{Either, select};
use state::{Call, Content, Packet, Request, Response, Route, Sent};
use std::time::UNIX_EPOCH;
use tokio::sync::oneshot;
use tower::Service;

const CONNECT_TIMEOUT: Time = client::CONNECT_TIMEOUT.as_nanos() as Time;
const KEEPALIVE_INTERVAL: Time = client::KEEPALIVE_INTERVAL.as_nanos() as Time;
const KEEPALIVE_TIMEOUT: Time = client::KEEPALIVE_TIMEOUT.as_nanos() as Time;
/// The first delay before TCP sends a packet again. It doubles each time.
const RETRANSMISSION: Time = 200 * MS;
/// The latency of a call that does not cross the cluster's network.
const LOCAL_LATENCY: Time = 100 * US;
/// No certificate expires during a run.
const CERTIFICATES_EXPIRE: Duration = Duration::from_secs(1 << 40);

impl World {
    /// Sends what tasks have handed to the network.
    pub(crate) fn send_calls(&mut self) {
        while let Ok(sent) = self.calls.sent.try_recv() {
            match sent {
                Sent::Request { from, to, request, reply } => {
                    self.begin_call(from, to, request, reply)
                }
                Sent::Response { call, response } => {
                    self.calls.served.remove(&call);
                    if let Some(waiting) = self.calls.waiting.get(&call) {
                        self.transmit(self.packet(
                            call,
                            waiting.route,
                            Content::Response(response),
                        ));
                    }
                }
                Sent::Cancellation => {
                    for (call, _) in self.calls_where(|call| call.reply.is_closed()) {
                        self.break_call(call);
                    }
                }
            }
        }
    }

    /// Handles an [`Event::Call`].
    pub(crate) fn deliver_call(&mut self, number: u64) {
        let Some(packet) = self.calls.packets.remove(&number) else { return };
        if packet.is_lost {
            return self.transmit(packet);
        }
        let Packet { call, route, content, .. } = *packet;
        self.trace.mix(self.now, 60 + route.to as u64, call);
        match content {
            Content::Request(request) => self.serve_call(call, route, request),
            Content::Response(response) => {
                if let Some(waiting) = self.calls.waiting.remove(&call) {
                    let _ = waiting.reply.send(response);
                }
            }
            Content::Cancellation => drop(self.calls.served.remove(&call)),
            Content::Reset => drop(self.calls.waiting.remove(&call)),
            Content::Keepalive(silence) => self.check_connection(call, route, silence),
        }
    }

    /// Ends the calls of a daemon that has died. A host without power tells nobody.
    pub(crate) fn drop_calls(&mut self, n: usize, death: Death) {
        self.send_calls();
        if death == Death::Power {
            self.calls.packets.retain(|_, packet| !packet.is_lost || ends(packet).0 != Some(n));
            return;
        }
        for (call, route) in self.calls_where(|call| call.route.to == n) {
            self.transmit(self.packet(call, route, Content::Reset));
        }
    }

    fn calls_where(&self, wanted: impl Fn(&Call) -> bool) -> Vec<(u64, Route)> {
        let found = self.calls.waiting.iter().filter(|(_, call)| wanted(call));
        found.map(|(number, call)| (*number, call.route)).collect()
    }

    fn begin_call(
        &mut self,
        from: Origin,
        to: usize,
        request: Request,
        reply: oneshot::Sender<Response>,
    ) {
        let Some(node) = self.nodes.get(to) else { return };
        let run = node.process.is_some().then_some(node.run);
        let route = Route { from, to, run };
        let call = self.calls.next_number();
        self.calls.waiting.insert(call, Call { route, reply });
        if self.must_fail_to_connect(route) {
            return self.schedule(CONNECT_TIMEOUT, self.packet(call, route, Content::Reset));
        }
        self.transmit(self.packet(call, route, Content::Request(request)));
        self.schedule(KEEPALIVE_INTERVAL, self.packet(call, route, Content::Keepalive(0)));
    }

    /// Whether the server cannot be reached, and the caller has no connection from before.
    fn must_fail_to_connect(&mut self, route: Route) -> bool {
        if let Some(since) = self.cut_since(route) {
            return self.now - since > KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT;
        }
        let server = &self.nodes[route.to];
        let is_silent = !server.powered || server.frozen > self.now;
        is_silent && route.from != Origin::Socket && self.net.rng().chance(50)
    }

    /// Since when a direction of `route` has been cut, if one is.
    fn cut_since(&self, route: Route) -> Option<Time> {
        let Origin::Node(from) = route.from else { return None };
        let directions = [(from, route.to), (route.to, from)].into_iter();
        let cut = directions.filter(|(a, b)| self.net.control_cut(*a, *b));
        cut.map(|(a, b)| self.net.path(a, b).since).min()
    }

    fn packet(&self, call: u64, route: Route, content: Content) -> Box<Packet> {
        Box::new(Packet { call, route, content, sent: self.now, is_lost: false })
    }

    fn transmit(&mut self, mut packet: Box<Packet>) {
        let arrival = match ends(&packet) {
            // Even a healthy path loses a packet now and then.
            (Some(from), Some(to))
                if from != to && !packet.is_lost && self.net.rng().one_in(40) =>
            {
                None
            }
            (Some(from), Some(to)) if from != to => self.net.message(self.now, from, to),
            _ => Some(self.now + LOCAL_LATENCY),
        };
        packet.is_lost = arrival.is_none();
        let age = self.now - packet.sent;
        match arrival {
            Some(at) => self.schedule(at - self.now, packet),
            None if age < USER_TIMEOUT / 2 => self.schedule(RETRANSMISSION + age, packet),
            None => {
                self.calls.waiting.remove(&packet.call);
                self.calls.served.remove(&packet.call);
            }
        }
    }

    fn schedule(&mut self, delay: Time, packet: Box<Packet>) {
        let number = self.calls.next_number();
        // The kernel retransmits even while a daemon is frozen.
        let to = if packet.is_lost { None } else { ends(&packet).1 };
        self.calls.packets.insert(number, packet);
        self.after(delay, Event::Call { to, number });
    }

    fn serve_call(&mut self, call: u64, route: Route, mut request: Request) {
        let node = &self.nodes[route.to];
        let process = node.process.as_ref().filter(|_| route.run == Some(node.run));
        let server =
            process.and_then(|process| Some((process.routes()?, process.executor.clone())));
        let Some((mut routes, executor)) = server else {
            if node.powered {
                self.transmit(self.packet(call, route, Content::Reset));
            }
            return;
        };
        request.extensions_mut().insert(self.caller(route));
        let (cancel, cancelled) = oneshot::channel();
        self.calls.served.insert(call, cancel);
        let outbox = self.calls.outbox.clone();
        executor.spawn(async move {
            let serving = Box::pin(routes.call(request));
            if let Either::Left((Ok(response), _)) = select(serving, cancelled).await {
                let _ = outbox.send(Sent::Response { call, response });
            }
        });
        if !self.calls.waiting.contains_key(&call) {
            // On a connection, the cancellation cannot overtake its request.
            self.transmit(self.packet(call, route, Content::Cancellation));
        }
    }

    /// What the listener would learn from the connection's handshake.
    fn caller(&self, route: Route) -> Caller {
        let subject = match route.from {
            Origin::Socket => return Caller::Local(self.nodes[route.to].id),
            Origin::Node(n) => Subject::Node(self.nodes[n].id),
            Origin::Administrator => Subject::Administrator,
        };
        Caller::Known(Peer { subject, name: None, expires_at: UNIX_EPOCH + CERTIFICATES_EXPIRE })
    }

    fn check_connection(&mut self, call: u64, route: Route, silence: Time) {
        if !self.calls.waiting.contains_key(&call) {
            return;
        }
        let server = &self.nodes[route.to];
        let answers = route.run == Some(server.run)
            && server.is_running(self.now)
            && self.cut_since(route).is_none();
        let silence = if answers { 0 } else { silence + KEEPALIVE_INTERVAL };
        if silence >= KEEPALIVE_TIMEOUT {
            return self.break_call(call);
        }
        self.schedule(KEEPALIVE_INTERVAL, self.packet(call, route, Content::Keepalive(silence)));
    }

    /// Ends a call at the caller, and then at the server.
    fn break_call(&mut self, call: u64) {
        if let Some(Call { route, .. }) = self.calls.waiting.remove(&call) {
            self.transmit(self.packet(call, route, Content::Cancellation));
        }
    }
}

/// The daemons that send and receive `packet`; `None` for a caller that is not one.
fn ends(packet: &Packet) -> (Option<usize>, Option<usize>) {
    let server = Some(packet.route.to);
    let caller = match packet.route.from {
        Origin::Node(n) => Some(n),
        Origin::Socket | Origin::Administrator => None,
    };
    match packet.content {
        Content::Request(_) | Content::Cancellation => (caller, server),
        Content::Response(_) | Content::Reset | Content::Keepalive(_) => (server, caller),
    }
}
