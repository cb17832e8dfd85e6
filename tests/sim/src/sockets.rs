//! The socket operations of the data threads, over the connections of `net` and to the block devices.
//!
//! A send through the ring completes when its bytes arrive, as if the socket's buffer were full.

mod state;

pub(crate) use state::{SocketId, Sockets, Waiter};

use crate::calls::node_at;
use crate::net::{ConnId, Item};
use crate::world::World;
use hostio::Fd;
use state::{Ended, Receive, Socket};
use std::net::SocketAddr;
use types::{Buf, BufMut};

const EPIPE: i32 = 32;
const ENETUNREACH: i32 = 101;
const ECONNRESET: i32 = 104;
const ECANCELED: i32 = 125;

impl World {
    fn socket_id(&mut self, n: usize, fd: &Fd) -> Option<SocketId> {
        Some(self.threads_mut(n)?.sockets.id_of(fd))
    }

    fn socket(&mut self, n: usize, id: SocketId) -> Option<&mut Socket> {
        self.threads_mut(n)?.sockets.open.get_mut(&id)
    }

    fn complete(&mut self, n: usize, ended: Option<Ended>) {
        if let Some(Ended { thread, completion }) = ended
            && let Some(threads) = self.threads_mut(n)
        {
            threads.complete(thread, completion);
        }
    }

    /// Applies `change` to a socket, and completes its receive if that has become possible.
    fn update_socket(&mut self, n: usize, id: SocketId, change: impl FnOnce(&mut Socket)) {
        let Some(process) = &mut self.nodes[n].process else { return };
        let Some(socket) = process.threads.sockets.open.get_mut(&id) else { return };
        change(socket);
        let ended = socket.read(&mut self.rng);
        self.complete(n, ended);
    }

    /// Completes the connect or the send that a socket has in flight.
    fn end_output(&mut self, n: usize, id: SocketId, result: Result<u32, i32>) {
        let waiter = self.socket(n, id).and_then(|socket| socket.output.take());
        self.complete(n, waiter.map(|waiter| waiter.ends(result, None)));
    }

    // ---- operations of the daemon ------------------------------------------------------------

    pub(crate) fn connect(&mut self, n: usize, fd: &Fd, address: SocketAddr, waiter: Waiter) {
        let to = node_at(address).filter(|to| *to < self.nodes.len());
        let conn = self.net.connect(n, self.nodes[n].run, to.unwrap_or(n));
        self.checks.bounds.connections(self.net.conns.len());
        let id = SocketId::Tcp { conn, side: 0 };
        let Some(threads) = self.threads_mut(n) else { return };
        threads.sockets.open(id);
        threads.sockets.name(fd, id);
        self.update_socket(n, id, |socket| socket.output = Some(waiter));
        match to {
            Some(_) => self.send_item(conn, 0, Item::Syn { port: address.port() }),
            None => self.end_output(n, id, Err(ENETUNREACH)),
        }
    }

    pub(crate) fn receive(
        &mut self,
        n: usize,
        fd: &Fd,
        waiter: Waiter,
        buf: BufMut,
        start: usize,
        all: bool,
    ) {
        let Some(id) = self.socket_id(n, fd) else { return };
        let receive = Receive { waiter, buf, start, all };
        if self.socket(n, id).is_none() {
            return self.complete(n, Some(receive.ends(Ok(0))));
        }
        self.update_socket(n, id, |socket| socket.receive = Some(receive));
    }

    /// `waiter` is `None` for bytes that the socket has accepted at once.
    pub(crate) fn send(&mut self, n: usize, fd: &Fd, bufs: Vec<Buf>, waiter: Option<Waiter>) {
        let Some(id) = self.socket_id(n, fd) else { return };
        let Some(socket) = self.socket(n, id).filter(|socket| !matches!(socket.end, Some(Err(_))))
        else {
            return self.complete(n, waiter.map(|waiter| waiter.ends(Err(EPIPE), None)));
        };
        assert!(socket.output.is_none(), "two sends on one socket may interleave");
        socket.output = waiter;
        match id {
            SocketId::Tcp { conn, side } => {
                self.send_item(conn, side, Item::Bytes { bufs, is_awaited: waiter.is_some() });
            }
            SocketId::Device { volume, .. } => {
                self.end_output(n, id, Ok(bufs.iter().map(Buf::len).sum::<usize>() as u32));
                self.device_receives(n, volume, id, &bufs);
            }
        }
    }

    pub(crate) fn cancel(&mut self, n: usize, waiter: Waiter) {
        let Some(threads) = self.threads_mut(n) else { return };
        let ended = threads.sockets.open.values_mut().find_map(|socket| {
            if let Some(receive) = socket.receive.take_if(|receive| receive.waiter == waiter) {
                return Some(receive.ends(Err(ECANCELED)));
            }
            Some(socket.output.take_if(|output| *output == waiter)?.ends(Err(ECANCELED), None))
        });
        self.complete(n, ended);
    }

    /// Items that are in transit still arrive, followed by a FIN.
    pub(crate) fn shut_down(&mut self, n: usize, fd: &Fd) {
        let Some(id) = self.socket_id(n, fd) else { return };
        self.close_socket(n, id);
        let SocketId::Tcp { conn, side } = id else { return };
        if let Some(found) = self.net.conns.get_mut(&conn)
            && std::mem::take(&mut found.ends[side].open)
        {
            self.send_item(conn, side, Item::Fin);
        }
    }

    /// Removes a socket, and ends its operations.
    pub(crate) fn close_socket(&mut self, n: usize, id: SocketId) {
        self.end_output(n, id, Err(EPIPE));
        let socket = self.threads_mut(n).and_then(|threads| threads.sockets.open.remove(&id));
        self.complete(n, socket.and_then(|socket| Some(socket.receive?.ends(Ok(0)))));
    }

    // ---- what arrives ------------------------------------------------------------------------

    pub(crate) fn bytes_arrive(&mut self, n: usize, id: SocketId, bufs: Vec<Buf>) {
        self.update_socket(n, id, |socket| socket.append(bufs));
    }

    /// Handles a connection that was reset or has timed out, as seen from `side`.
    pub(crate) fn conn_lost(&mut self, conn: ConnId, side: usize) {
        let Some(found) = self.net.conns.get_mut(&conn) else { return };
        let end = &mut found.ends[side];
        if !std::mem::take(&mut end.open) {
            return;
        }
        let n = end.node;
        self.net.clear(conn, side);
        let id = SocketId::Tcp { conn, side };
        self.end_output(n, id, Err(ECONNRESET));
        self.update_socket(n, id, |socket| socket.end = Some(Err(ECONNRESET)));
    }

    /// Handles an item that arrives at end `side`.
    pub(crate) fn receive_item(&mut self, conn: ConnId, side: usize, item: Item) {
        let Some(found) = self.net.conns.get(&conn) else { return };
        let n = found.ends[side].node;
        let is_open = found.ends[side].open;
        let id = SocketId::Tcp { conn, side };
        if let Item::Bytes { is_awaited: true, .. } = item {
            let sender = found.ends[1 - side].node;
            self.end_output(sender, SocketId::Tcp { conn, side: 1 - side }, Ok(item.len() as u32));
        }
        if !self.nodes[n].powered {
            return;
        }
        match item {
            Item::Syn { port } => self.syn_arrives(n, conn, port),
            Item::Reset => self.conn_lost(conn, side),
            Item::Fin => {
                self.update_socket(n, id, |socket| socket.end = socket.end.or(Some(Ok(0))))
            }
            _ if !is_open => self.send_item(conn, side, Item::Reset),
            Item::SynAck => self.end_output(n, id, Ok(0)),
            Item::Bytes { bufs, .. } => self.bytes_arrive(n, id, bufs),
        }
    }

    fn syn_arrives(&mut self, n: usize, conn: ConnId, port: u16) {
        let Some(threads) = self.threads_mut(n) else {
            return self.send_item(conn, 1, Item::Reset);
        };
        let Some(thread) = threads.listening_on(port) else {
            return self.send_item(conn, 1, Item::Reset);
        };
        threads.offer(thread, SocketId::Tcp { conn, side: 1 });
        self.net.accept(conn, self.nodes[n].run);
        self.send_item(conn, 1, Item::SynAck);
    }
}
