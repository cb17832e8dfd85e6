//! Front-ends: attaching them to a volume, their requests and answers, and their end.

use super::attached::Volume;
use super::command::{Answer, DataError, DataEvent};
use super::thread::{ACCEPT_RETRY, Link, MAX_NBD_CLIENTS, Owner, Thread, Work};
use engine::Input;
use frontend::{BlockDevice, NbdConnection, Status as FrontStatus};
use hostio::{Completion, Fd, Op, Token};
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use tracing::warn;
use types::{BlockOp, Instant, IoId, VolumeId};

/// A volume as its front-ends see it: requests go to the engine's queue, at the rate that they may.
struct Device<'a> {
    volume: VolumeId,
    now: Instant,
    attached: Option<&'a mut Volume>,
    work: &'a mut VecDeque<Work>,
}

impl BlockDevice for Device<'_> {
    fn size(&self) -> u64 {
        self.attached.as_ref().map_or(0, |volume| volume.size)
    }

    fn submit(&mut self, id: IoId, op: BlockOp) {
        let passing = match &mut self.attached {
            Some(volume) => {
                volume.meter.begin(self.now, id.0, (&op).into());
                volume.throttle.offer(self.now, id, op)
            }
            None => Some((id, op)),
        };
        if let Some((id, op)) = passing {
            self.work.push_back(Work::Engine(self.volume, Input::Io { id, op }));
        }
    }
}

impl Thread {
    fn add_front(&mut self, id: VolumeId, owner: u32, entry: Owner) {
        self.owners.insert(owner, entry);
        if let Some(volume) = self.volumes.get_mut(&id) {
            volume.fronts.push(owner);
        }
        match self.owners.get_mut(&owner) {
            Some(Owner::Front { front, .. }) => front.start(&mut self.ring),
            Some(Owner::NbdListener { fd, .. }) => {
                let fd = Fd::clone(fd);
                self.ring.submit(Token { owner, op: 0 }, Op::Accept { fd });
            }
            _ => {}
        }
    }

    pub(super) fn attach_fuse(
        &mut self,
        id: VolumeId,
        fd: OwnedFd,
        name: &str,
    ) -> Result<(), DataError> {
        let size = self.volumes.get(&id).ok_or(DataError::NotAttached(id))?.size;
        let owner = self.new_owner();
        let front = frontend::Fuse::new(owner, Fd::new(fd), name, size);
        let front = Box::new(front);
        self.add_front(id, owner, Owner::Front { volume: id, front, link: Link::Kernel });
        Ok(())
    }

    pub(super) fn attach_kernel_nbd(
        &mut self,
        id: VolumeId,
        socket: OwnedFd,
    ) -> Result<(), DataError> {
        let size = self.volumes.get(&id).ok_or(DataError::NotAttached(id))?.size;
        let socket = hostio::net::into_ring(socket)
            .map_err(|error| DataError::Descriptor(error.to_string()))?;
        let owner = self.new_owner();
        let export = frontend::Export { name: id.to_string(), size };
        let front = Box::new(NbdConnection::of_kernel(owner, socket, export, self.now));
        self.add_front(id, owner, Owner::Front { volume: id, front, link: Link::Kernel });
        Ok(())
    }

    pub(super) fn attach_ublk(
        &mut self,
        id: VolumeId,
        queue: hostio::ublk::Queue,
    ) -> Result<(), DataError> {
        self.volumes.get(&id).ok_or(DataError::NotAttached(id))?;
        let owner = self.new_owner();
        let front = Box::new(frontend::Ublk::new(owner, queue));
        self.add_front(id, owner, Owner::Front { volume: id, front, link: Link::Kernel });
        Ok(())
    }

    pub(super) fn attach_nbd(
        &mut self,
        id: VolumeId,
        listener: UnixListener,
    ) -> Result<(), DataError> {
        if !self.volumes.contains_key(&id) {
            return Err(DataError::NotAttached(id));
        }
        let fd = hostio::net::into_ring(OwnedFd::from(listener))
            .map_err(|error| DataError::Descriptor(error.to_string()))?;
        let owner = self.new_owner();
        let listener = Owner::NbdListener { volume: id, fd, stopping: false, again: None };
        self.add_front(id, owner, listener);
        Ok(())
    }

    pub(super) fn nbd_accepted(&mut self, owner: u32, completion: Completion) {
        let Some(Owner::NbdListener { volume, fd, stopping, again }) = self.owners.get_mut(&owner)
        else {
            return;
        };
        let (id, listener) = (*volume, Fd::clone(fd));
        if *stopping {
            return self.forget_front(owner);
        }
        if let Err(errno) = completion.result {
            warn!(volume = %id, errno, "accepting an NBD client failed");
            *again = Some(self.now.after(ACCEPT_RETRY));
            return;
        }
        self.ring.submit(Token { owner, op: 0 }, Op::Accept { fd: listener });
        let Some(size) = self.volumes.get(&id).map(|volume| volume.size) else { return };
        let clients =
            |entry: &&Owner| matches!(entry, Owner::Front { volume, .. } if *volume == id);
        if self.owners.values().filter(clients).count() >= MAX_NBD_CLIENTS {
            warn!(volume = %id, "too many NBD clients; one was refused");
            return;
        }
        let Some(socket) = completion.fd else { return };
        let client = self.new_owner();
        let Ok(socket) = hostio::net::into_ring(socket) else { return };
        let export = frontend::Export { name: id.to_string(), size };
        let front = Box::new(NbdConnection::new(client, socket, export, self.now));
        self.add_front(id, client, Owner::Front { volume: id, front, link: Link::Loose });
    }

    pub(super) fn stop_front(&mut self, owner: u32) {
        match self.owners.get_mut(&owner) {
            Some(Owner::Front { front, link, .. }) => {
                *link = Link::Loose;
                front.stop(&mut self.ring);
            }
            Some(Owner::NbdListener { again: Some(_), .. }) => self.forget_front(owner),
            Some(Owner::NbdListener { stopping, .. }) => {
                *stopping = true;
                self.ring.cancel(Token { owner, op: 0 });
            }
            _ => {}
        }
    }

    pub(super) fn resize(&mut self, id: VolumeId, size: u64) {
        let Some(volume) = self.volumes.get_mut(&id) else { return };
        volume.size = volume.size.max(size);
        for owner in volume.fronts.clone() {
            if let Some(Owner::Front { front, .. }) = self.owners.get_mut(&owner) {
                front.resize(size);
            }
        }
    }

    pub(super) fn front_completed(&mut self, owner: u32, completion: Completion) {
        let Some(Owner::Front { volume, front, link }) = self.owners.get_mut(&owner) else {
            return;
        };
        let id = *volume;
        let attached = self.volumes.get_mut(&id);
        let mut device = Device { volume: id, now: self.now, attached, work: &mut self.work };
        let open = (*link == Link::Loose).then(|| front.in_flight());
        let status = front.on_completion(completion, &mut self.ring, &mut device);
        if let Some(open) = open {
            self.linger.served(open, front.in_flight());
        }
        self.front_settled(owner, status);
    }

    /// Hands the engine what may pass by now.
    pub(super) fn let_pass(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get_mut(&id) else { return };
        while let Some((io, op)) = volume.throttle.next(self.now) {
            self.work.push_back(Work::Engine(id, Input::Io { id: io, op }));
        }
    }

    /// Whoever waits is to be answered soon: no rate holds anything back any more.
    pub(super) fn end_throttle(&mut self, id: VolumeId) {
        let Some(volume) = self.volumes.get_mut(&id) else { return };
        for (io, op) in volume.throttle.end() {
            self.work.push_back(Work::Engine(id, Input::Io { id: io, op }));
        }
    }

    pub(super) fn front_done(&mut self, id: IoId, result: types::BlockResult) {
        let owner = frontend::owner_of(id);
        let Some(Owner::Front { front, .. }) = self.owners.get_mut(&owner) else { return };
        let status = front.on_block_done(id, result, &mut self.ring);
        self.front_settled(owner, status);
    }

    pub(super) fn front_settled(&mut self, owner: u32, status: FrontStatus) {
        if status == FrontStatus::Closed {
            self.forget_front(owner);
        }
    }

    /// A front-end or a listener is over.
    pub(super) fn forget_front(&mut self, owner: u32) {
        let (id, link) = match self.owners.remove(&owner) {
            Some(Owner::Front { volume, link, .. }) => (volume, link),
            Some(Owner::NbdListener { volume, .. }) => (volume, Link::Loose),
            _ => return,
        };
        if link == Link::Kernel
            && let Some(epoch) = self.volumes.get(&id).map(|volume| volume.epoch)
        {
            let left = self.owners.values().filter(|entry| entry.is_kernels(id)).count();
            self.tell(DataEvent::LinkDead { volume: id, epoch, left });
        }
        if let Some(volume) = self.volumes.get_mut(&id) {
            volume.fronts.retain(|front| *front != owner);
            if volume.fronts.is_empty() {
                for answer in volume.detached.drain(..) {
                    let _ = answer.send(Ok(()));
                }
            }
        }
    }

    /// The kernel device of the volume ends because somebody here wants that.
    pub(super) fn expect_end(&mut self, id: VolumeId) {
        for entry in self.owners.values_mut().filter(|entry| entry.is_kernels(id)) {
            if let Owner::Front { link, .. } = entry {
                *link = Link::Loose;
            }
        }
    }

    pub(super) fn detach_frontends(&mut self, id: VolumeId, answer: Answer<()>) {
        let Some(volume) = self.volumes.get_mut(&id) else {
            let _ = answer.send(Ok(()));
            return;
        };
        if volume.fronts.is_empty() {
            let _ = answer.send(Ok(()));
            return;
        }
        volume.detached.push(answer);
        let fronts = volume.fronts.clone();
        self.end_throttle(id);
        for owner in fronts {
            self.stop_front(owner);
        }
    }
}
