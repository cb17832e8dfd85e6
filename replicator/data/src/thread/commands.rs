//! Routes the control plane's commands to the parts of the thread.

use super::Thread;
use super::part::Part;
use crate::command::Command;
use crate::context::Work;
use crate::meter::Statistics;
use crate::observer::Observer;
use crate::volumes::Volume;
use hostio::Ring;
use std::ops::ControlFlow;
use std::sync::mpsc::TryRecvError;

impl<R: Ring + Observer + 'static> Thread<R> {
    /// Routes all waiting commands. Breaks if the thread must exit.
    pub(super) fn take_commands(&mut self) -> ControlFlow<()> {
        loop {
            match self.commands.try_recv() {
                Ok(Command::Shutdown) | Err(TryRecvError::Disconnected) => {
                    return ControlFlow::Break(());
                }
                Ok(command) => match Part::called_by(&command) {
                    Some(part) => self.run_as(part, |thread| thread.route_command(command)),
                    None => self.route_command(command),
                },
                Err(TryRecvError::Empty) => return ControlFlow::Continue(()),
            }
        }
    }

    fn statistics(&mut self) -> Statistics {
        let now = self.cx.now();
        let mut volumes = Vec::new();
        for id in self.volumes.ids() {
            self.run_as(Part::Engine(id), |thread| {
                volumes.extend(thread.volumes.get(id).map(|volume| volume.statistics(now)));
            });
        }
        let closed = store::PoolStats { failed: true, ..Default::default() };
        Statistics {
            pool: self.store.open().map_or(closed, store::Store::stats),
            disk: self.store.disk_statistics(now),
            checksum_errors: self.store.checksum_errors(),
            volumes,
            connections: self.net.statistics(),
        }
    }

    /// Sending an answer fails only if the caller has stopped waiting, so that result is ignored.
    fn route_command(&mut self, command: Command) {
        let Self { cx, store, net, volumes, frontends, sealers, .. } = self;
        cx.alarm().trigger();
        match command {
            Command::Admin { admin, answer } => store.admin(cx, admin, answer),
            Command::ServePool { pool } => {
                store.serve(cx, pool);
                net.listen(cx);
            }
            Command::Listen => net.listen(cx),
            Command::ClosePool { answer } => {
                self.close_pool();
                let _ = answer.send(Ok(()));
            }
            Command::Suspects { answer } => {
                let _ = answer.send(store.open().map(store::Store::suspects));
            }
            Command::Unverified { answer } => {
                let _ = answer.send(store.open().map(store::Store::unverified));
            }
            Command::Replicas { answer } => {
                let _ = answer.send(store.open().map(store::Store::replicas));
            }
            Command::ReplicasAmong { ids, answer } => {
                let _ = answer.send(store.open().map(|store| store.replicas_among(&ids)));
            }
            Command::Catalog { answer } => {
                let _ = answer.send(store.open().map(|store| store.catalog().to_vec()));
            }
            Command::Pool { answer } => {
                let _ = answer.send(store.open().map(store::Store::stats));
            }
            Command::Statistics { answer } => {
                let _ = answer.send(Ok(self.statistics()));
            }
            Command::Seal { hello, address, answer } => {
                sealers.start(cx, net, hello, address, answer);
            }
            Command::StartEngine { spec, key, answer } => {
                volumes.start(cx, *spec, key.as_ref(), answer);
            }
            Command::Activate { volume, view, answer } => {
                let _ = answer.send(volumes.notify(cx, volume, engine::Input::Activated(view)));
            }
            Command::SetMembers { volume, members } => {
                let _ = volumes.notify(cx, volume, engine::Input::Members(members));
            }
            Command::SetLimits { volume, limits } => volumes.set_limits(cx, volume, limits),
            Command::Resize { volume, size, answer } => {
                frontends.resize(volume, size);
                let _ = answer.send(volumes.resize(cx, volume, size));
            }
            Command::StopEngine { volume, answer } => volumes.stop(cx, volume, answer),
            Command::FailEngine { volume } => {
                volumes.lift_limits(cx, volume);
                let _ = volumes.notify(cx, volume, engine::Input::Fenced);
            }
            Command::AttachFuse { volume, fd, name, answer } => {
                let _ = answer.send(frontends.attach_fuse(cx, volumes, volume, fd, &name));
            }
            Command::AttachNbd { volume, listener, answer } => {
                let _ = answer.send(frontends.attach_nbd_listener(cx, volumes, volume, listener));
            }
            Command::AttachKernelNbd { volume, socket, answer } => {
                let _ = answer.send(frontends.attach_kernel_nbd(cx, volumes, volume, socket));
            }
            Command::AttachUblk { volume, queue, answer } => {
                let _ = answer.send(frontends.attach_ublk(cx, volumes, volume, queue));
            }
            Command::ExpectEnd { volume, answer } => {
                frontends.expect_end(volume);
                let _ = answer.send(Ok(()));
            }
            Command::LogWriteBack { volume, log, answer } => {
                let _ = answer.send(volumes.log_write_back(volume, log));
            }
            Command::DetachFrontends { volume, answer } => {
                frontends.detach(cx, volumes, volume, answer);
            }
            Command::Status { volume, answer } => {
                let _ = answer.send(volumes.get(volume).map(Volume::status));
            }
            Command::Compare { volume, bytes, answer } => {
                volumes.compare(cx, volume, bytes, answer)
            }
            Command::Lost { volume, offset, action, answer } => {
                volumes.lost(cx, volume, offset, action, answer)
            }
            Command::Snapshot { volume, job, answer } => volumes.snapshot(cx, volume, job, answer),
            Command::Notify { volume, input, answer } => {
                let _ = answer.send(volumes.notify(cx, volume, input));
            }
            Command::Revert { volume, snapshot, answer } => {
                volumes.revert(cx, volume, snapshot, answer);
            }
            Command::Io { volume, op, answer } => volumes.io(cx, volume, op, answer),
            Command::Divert { volume, diversion } => volumes.divert(volume, diversion),
            Command::CompleteDiverted { id, result } => cx.queue(Work::Frontend(id, result)),
            Command::EndDiversion { volume } => {
                volumes.end_diversion(volume);
                match volumes.device_info(volume) {
                    Ok(info) => frontends.set_epoch(volume, info.epoch),
                    Err(_) => frontends.engine_stopped(cx, volume),
                }
            }
            Command::DeviceSize { volume, answer } => {
                let _ = answer.send(volumes.device_info(volume).map(|info| info.size));
            }
            Command::IsrChanged { volume, ticket, result } => {
                let input = engine::Input::IsrAnswer { ticket, answer: result };
                let _ = volumes.notify(cx, volume, input);
            }
            Command::ApplyVerdict { connection, hello, verdict } => {
                net.apply_verdict(cx, connection, hello, verdict);
            }
            Command::Shutdown => {}
        }
    }
}
