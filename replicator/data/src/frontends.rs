//! The front-ends of the attached volumes (FUSE, ublk and NBD) and the listeners for NBD clients.

use crate::command::{Answer, DataError, DataEvent};
use crate::context::{ACCEPT_BACKOFF, Context};
use crate::linger::Linger;
use crate::owner::OwnerNumbers;
use crate::volumes::{Device, Volumes};
use frontend::{Export, Frontend, NbdConnection, Status};
use hostio::{Completion, Fd, Op, Token};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use tracing::warn;
use types::{BlockResult, Epoch, Instant, IoId, VolumeId};

/// Per volume.
const MAX_NBD_CLIENTS: usize = 64;

struct Entry {
    volume: VolumeId,
    kind: Kind,
}

enum Kind {
    Server {
        frontend: Box<dyn Frontend>,
        /// Set while a kernel device of this epoch depends on the front-end, whose end is then
        /// reported as [`DataEvent::LinkDead`]. NBD clients in user space may come and go.
        kernel_device: Option<Epoch>,
    },
    NbdListener {
        fd: Fd,
        stopping: bool,
        /// When to accept again after a failure. No `accept` is in the ring until then.
        retry: Option<Instant>,
    },
}

impl Entry {
    fn is_server_of(&self, volume: VolumeId) -> bool {
        self.volume == volume && matches!(self.kind, Kind::Server { .. })
    }

    fn serves_kernel_device_of(&self, volume: VolumeId) -> bool {
        self.volume == volume && matches!(self.kind, Kind::Server { kernel_device: Some(_), .. })
    }

    fn deadline(&self) -> Option<Instant> {
        match &self.kind {
            Kind::Server { frontend, .. } => frontend.deadline(),
            Kind::NbdListener { retry, .. } => *retry,
        }
    }
}

/// The entries of one attachment. It is removed when the engine stops, while the entries themselves
/// stay until their operations have left the ring.
#[derive(Default)]
struct Attachment {
    owners: Vec<u32>,
    /// Detach requests, which are answered when `owners` becomes empty.
    detach_answers: Vec<Answer<()>>,
}

impl Attachment {
    fn answer_detach(&mut self) {
        for answer in self.detach_answers.drain(..) {
            let _ = answer.send(Ok(()));
        }
    }
}

pub(crate) struct Frontends {
    /// By owner number.
    entries: BTreeMap<u32, Entry>,
    attachments: BTreeMap<VolumeId, Attachment>,
    numbers: OwnerNumbers,
}

impl Frontends {
    pub(crate) fn new() -> Self {
        let numbers = OwnerNumbers::for_frontends();
        Self { entries: BTreeMap::new(), attachments: BTreeMap::new(), numbers }
    }

    // ---- attaching ---------------------------------------------------------------------------

    pub(crate) fn attach_fuse(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        id: VolumeId,
        fd: OwnedFd,
        name: &str,
    ) -> Result<(), DataError> {
        let volume = volumes.device_info(id)?;
        let fuse = |owner| frontend::Fuse::new(owner, Fd::new(fd), name, volume.size);
        self.add_server(cx, id, Some(volume.epoch), fuse);
        Ok(())
    }

    pub(crate) fn attach_kernel_nbd(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        id: VolumeId,
        socket: OwnedFd,
    ) -> Result<(), DataError> {
        let volume = volumes.device_info(id)?;
        let now = cx.now();
        let socket = into_ring(socket)?;
        let export = Export { name: id.to_string(), size: volume.size };
        let nbd = |owner| NbdConnection::for_kernel(owner, socket, export, now);
        self.add_server(cx, id, Some(volume.epoch), nbd);
        Ok(())
    }

    pub(crate) fn attach_ublk(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        id: VolumeId,
        queue: hostio::ublk::Queue,
    ) -> Result<(), DataError> {
        let epoch = volumes.device_info(id)?.epoch;
        self.add_server(cx, id, Some(epoch), |owner| frontend::Ublk::new(owner, queue));
        Ok(())
    }

    pub(crate) fn attach_nbd_listener(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        id: VolumeId,
        listener: UnixListener,
    ) -> Result<(), DataError> {
        volumes.device_info(id)?;
        let fd = into_ring(OwnedFd::from(listener))?;
        let owner = self.numbers.allocate(&self.entries);
        submit_accept(cx, owner, &fd);
        self.insert(id, owner, Kind::NbdListener { fd, stopping: false, retry: None });
        Ok(())
    }

    /// Starts the front-end that `create` returns for a new owner number.
    fn add_server<F: Frontend + 'static>(
        &mut self,
        cx: &mut Context,
        volume: VolumeId,
        kernel_device: Option<Epoch>,
        create: impl FnOnce(u32) -> F,
    ) {
        let owner = self.numbers.allocate(&self.entries);
        let mut frontend = Box::new(create(owner));
        frontend.start(cx.ring());
        self.insert(volume, owner, Kind::Server { frontend, kernel_device });
    }

    fn insert(&mut self, volume: VolumeId, owner: u32, kind: Kind) {
        self.entries.insert(owner, Entry { volume, kind });
        self.attachments.entry(volume).or_default().owners.push(owner);
    }

    fn add_nbd_client(
        &mut self,
        cx: &mut Context,
        volumes: &Volumes,
        id: VolumeId,
        socket: Option<OwnedFd>,
    ) {
        let Ok(volume) = volumes.device_info(id) else { return };
        if self.entries.values().filter(|entry| entry.is_server_of(id)).count() >= MAX_NBD_CLIENTS {
            warn!(volume = %id, "too many NBD clients; one was refused");
            return;
        }
        let Some(Ok(socket)) = socket.map(into_ring) else { return };
        let export = Export { name: id.to_string(), size: volume.size };
        let now = cx.now();
        self.add_server(cx, id, None, |owner| NbdConnection::new(owner, socket, export, now));
    }

    // ---- serving -----------------------------------------------------------------------------

    /// Passes a completion to its front-end or listener. New block requests go to the work queue.
    pub(crate) fn completed(
        &mut self,
        cx: &mut Context,
        volumes: &mut Volumes,
        linger: &mut Linger,
        completion: Completion,
    ) {
        let owner = completion.token.owner;
        let now = cx.now();
        let Some(Entry { volume, kind }) = self.entries.get_mut(&owner) else { return };
        let volume = *volume;
        match kind {
            Kind::Server { frontend, kernel_device } => {
                let (ring, work) = cx.ring_and_work();
                let mut device = Device::new(volumes, volume, now, work);
                // The thread spins only for NBD clients in user space (see `linger.rs`).
                let before = kernel_device.is_none().then(|| frontend.in_flight());
                let status = frontend.on_completion(completion, ring, &mut device);
                let throttled = device.throttle_deadline();
                cx.alarm().set(frontend.deadline());
                cx.alarm().set(throttled);
                if let Some(before) = before {
                    linger.served(before, frontend.in_flight(), frontend.awaits_payload());
                }
                if status == Status::Closed {
                    self.remove(cx, owner);
                }
            }
            Kind::NbdListener { fd, stopping, retry } => {
                cx.alarm().trigger();
                if *stopping {
                    self.remove(cx, owner);
                } else if let Err(errno) = completion.result {
                    warn!(%volume, errno, "accepting an NBD client failed");
                    *retry = Some(now.after(ACCEPT_BACKOFF));
                } else {
                    submit_accept(cx, owner, fd);
                    self.add_nbd_client(cx, volumes, volume, completion.fd);
                }
            }
        }
    }

    /// Returns the result of a block request to the front-end that submitted it.
    pub(crate) fn respond(&mut self, cx: &mut Context, id: IoId, result: BlockResult) {
        let owner = frontend::owner_of(id);
        let Some(Entry { kind: Kind::Server { frontend, .. }, .. }) = self.entries.get_mut(&owner)
        else {
            return;
        };
        #[cfg(test)]
        crate::planted::in_frontend(&result);
        let status = frontend.on_block_done(id, result, cx.ring());
        cx.alarm().set(frontend.deadline());
        if status == Status::Closed {
            self.remove(cx, owner);
        }
    }

    /// Announces the new size of a volume, in bytes, to its front-ends.
    pub(crate) fn resize(&mut self, volume: VolumeId, size: u64) {
        let Some(attachment) = self.attachments.get(&volume) else { return };
        for owner in &attachment.owners {
            if let Some(Entry { kind: Kind::Server { frontend, .. }, .. }) =
                self.entries.get_mut(owner)
            {
                frontend.resize(size);
            }
        }
    }

    /// The volume's kernel device now belongs to the attachment of `epoch`.
    pub(crate) fn set_epoch(&mut self, volume: VolumeId, epoch: Epoch) {
        for entry in self.entries.values_mut().filter(|entry| entry.volume == volume) {
            if let Kind::Server { kernel_device: Some(current), .. } = &mut entry.kind {
                *current = epoch;
            }
        }
    }

    /// Runs the timers of the front-ends and listeners that are due.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        let now = cx.now();
        for (owner, entry) in &mut self.entries {
            if entry.deadline().is_none_or(|at| at > now) {
                continue;
            }
            match &mut entry.kind {
                Kind::Server { frontend, .. } => frontend.tick(now, cx.ring()),
                Kind::NbdListener { fd, retry, .. } => {
                    *retry = None;
                    submit_accept(cx, *owner, fd);
                }
            }
        }
    }

    /// When [`Self::tick`] has something to do. It visits every front-end.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.entries.values().filter_map(Entry::deadline).min()
    }

    // ---- detaching ---------------------------------------------------------------------------

    /// The volume's kernel device is about to be removed, so the end of its front-ends is expected.
    pub(crate) fn expect_end(&mut self, volume: VolumeId) {
        for entry in self.entries.values_mut().filter(|entry| entry.volume == volume) {
            if let Kind::Server { kernel_device, .. } = &mut entry.kind {
                *kernel_device = None;
            }
        }
    }

    /// Stops all front-ends and listeners of a volume, and answers when they are gone.
    pub(crate) fn detach(
        &mut self,
        cx: &mut Context,
        volumes: &mut Volumes,
        volume: VolumeId,
        answer: Answer<()>,
    ) {
        let attachment = self.attachments.get_mut(&volume);
        let Some(attachment) = attachment.filter(|attachment| !attachment.owners.is_empty()) else {
            let _ = answer.send(Ok(()));
            return;
        };
        attachment.detach_answers.push(answer);
        volumes.lift_limits(cx, volume);
        for owner in attachment.owners.clone() {
            self.stop(cx, owner);
        }
    }

    /// Stops the front-ends and listeners that a volume still has when its engine stops.
    pub(crate) fn engine_stopped(&mut self, cx: &mut Context, volume: VolumeId) {
        let Some(mut attachment) = self.attachments.remove(&volume) else { return };
        for owner in &attachment.owners {
            self.stop(cx, *owner);
        }
        attachment.answer_detach();
    }

    fn stop(&mut self, cx: &mut Context, owner: u32) {
        let Some(entry) = self.entries.get_mut(&owner) else { return };
        match &mut entry.kind {
            Kind::Server { frontend, kernel_device } => {
                *kernel_device = None;
                frontend.stop(cx.ring());
                cx.alarm().set(frontend.deadline());
            }
            // During the backoff no `accept` is in the ring, so no completion would remove the listener.
            Kind::NbdListener { retry: Some(_), .. } => self.remove(cx, owner),
            Kind::NbdListener { stopping, .. } => {
                *stopping = true;
                cx.ring().cancel(Token { owner, op: 0 });
            }
        }
    }

    /// Drops a front-end that has panicked, and returns its volume. Completions of the operations that
    /// it still has in the ring are ignored.
    pub(crate) fn discard(&mut self, cx: &mut Context, owner: u32) -> Option<VolumeId> {
        let volume = self.entries.get(&owner)?.volume;
        // Stopping cancels those operations, which keep its descriptors open.
        if let Err(panic) = types::catch_panic(|| self.stop(cx, owner)) {
            warn!(%volume, %panic, "a front-end could not be stopped");
        }
        self.remove(cx, owner);
        Some(volume)
    }

    /// Removes a front-end or listener that has no operation in the ring any more.
    fn remove(&mut self, cx: &Context, owner: u32) {
        let Some(Entry { volume, kind }) = self.entries.remove(&owner) else { return };
        let epoch = match kind {
            Kind::Server { kernel_device, .. } => kernel_device,
            Kind::NbdListener { .. } => None,
        };
        // Its descriptors must be closed before the control plane hears that it is gone.
        drop(kind);
        if let Some(epoch) = epoch {
            let left = self.entries.values().filter(|entry| entry.serves_kernel_device_of(volume));
            cx.report(DataEvent::LinkDead { volume, epoch, left: left.count() });
        }
        if let Some(attachment) = self.attachments.get_mut(&volume) {
            attachment.owners.retain(|other| *other != owner);
            if attachment.owners.is_empty() {
                attachment.answer_detach();
            }
        }
    }
}

fn submit_accept(cx: &mut Context, owner: u32, listener: &Fd) {
    cx.ring().submit(Token { owner, op: 0 }, Op::Accept { fd: Fd::clone(listener) });
}

fn into_ring(fd: OwnedFd) -> Result<Fd, DataError> {
    hostio::net::into_ring(fd).map_err(|error| DataError::Descriptor(error.to_string()))
}
