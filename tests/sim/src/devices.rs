//! The control plane's view of the simulated block devices. Each change takes some time, so that a
//! daemon can die, or lose the volume, between any two of them. The fd store never fails.

mod nbd;
mod state;

pub(crate) use nbd::Reply;
pub(crate) use state::Table;

use crate::client::Phase;
use crate::counters::Counter;
use crate::mailbox::Sender;
use crate::sockets::SocketId;
use crate::world::World;
use control::{Device, DeviceUsers, Devices, Frontend, InheritedDevice, data_status};
use core::ops::Range;
use core::time::Duration;
use data::{DataHandle, WriteBackLog};
use encryption::DataKey;
use frontend::select::{Kind, NoFrontend, Selection};
use hostio::users::User;
use nbd::Driver;
use state::KernelDevice;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use tonic::Status;
use types::{BlockOp, Buf, EngineInstance, Epoch, IoId, VolumeId};

const KIND: Kind = Kind::FuseLoop;
const REASON: &str = "simulated";

impl World {
    /// The devices for a new daemon on node `n`, including those that it inherits.
    pub(crate) fn connect_devices(&mut self, n: usize, data: DataHandle) -> Arc<dyn Devices> {
        let world = self.mailbox.sender();
        let mut inherited: Vec<Box<dyn InheritedDevice>> = Vec::new();
        for ((_, volume), device) in self.devices.0.iter().filter(|((node, _), _)| *node == n) {
            let log = device.write_back_log.as_ref();
            // The fd store may have lost the log.
            let log =
                log.filter(|log| !self.rng.one_in(4) && device.engines.contains(&log.engine()));
            let unreplicated = log.map(WriteBackLog::ranges);
            let handle = Handle::new(&world, &data, n, *volume);
            inherited.push(Box::new(Inherited {
                handle,
                engines: device.engines.clone(),
                unreplicated,
            }));
        }
        Arc::new(Host { world, data, n, inherited: Mutex::new(inherited) })
    }

    /// Opens a socket between the NBD driver and the daemon of node `n`. Returns the daemon's end too.
    fn open_driver(&mut self, n: usize, volume: VolumeId) -> Result<(Driver, OwnedFd), Status> {
        let (near, far) = UnixStream::pair()?;
        let socket = SocketId::Device { volume, number: self.new_io_id().0 };
        if let Some(threads) = self.threads_mut(n) {
            threads.sockets.open(socket);
            threads.sockets.name(&far, socket);
        }
        Ok((Driver::new(socket, near), far.into()))
    }

    /// Lets a new or inherited device send its requests through `driver`.
    fn serve_device(
        &mut self,
        n: usize,
        volume: VolumeId,
        engine: EngineInstance,
        driver: Driver,
        log: WriteBackLog,
    ) -> Result<(), Status> {
        let data::DeviceInfo { epoch, size } =
            self.device_info(n, volume).ok_or_else(|| Status::aborted("the engine is gone"))?;
        let is_target = self.has_diversion(n, volume);
        if self.devices.get(n, volume).is_some() {
            self.counters.count(Counter::Resumes, 1);
            self.check_resumed(n, volume, epoch);
        } else if !is_target {
            self.devices.supersede_targets(volume, epoch);
        }
        let device = KernelDevice {
            epoch,
            size,
            engines: BTreeSet::from([engine]),
            is_target,
            served: true,
            preserved: true,
            taken_over: None,
            driver: Some(driver),
            write_back_log: Some(log),
        };
        self.devices.0.insert((n, volume), device);
        if let Some(client) = self.client_at(n, volume) {
            self.resume_client(client, epoch);
        }
        Ok(())
    }

    /// Sends a request to the daemon. Without one it waits in the kernel, and is submitted again when
    /// the device is resumed.
    pub(crate) fn submit_to_device(&mut self, n: usize, volume: VolumeId, id: IoId, op: &BlockOp) {
        let device = self.devices.0.get_mut(&(n, volume)).filter(|device| device.served);
        let Some(driver) = device.and_then(|device| device.driver.as_mut()) else { return };
        let socket = driver.socket;
        let request = driver.request(id, op);
        self.bytes_arrive(n, socket, request);
    }

    /// Called when the daemon has sent `bufs` on the `socket` of a device.
    pub(crate) fn device_receives(
        &mut self,
        n: usize,
        volume: VolumeId,
        socket: SocketId,
        bufs: &[Buf],
    ) {
        let driver = self.devices.0.get_mut(&(n, volume)).and_then(|device| device.driver.as_mut());
        let Some(driver) = driver.filter(|driver| driver.socket == socket) else { return };
        let Some(replies) = driver.replies(bufs) else {
            return self.violation(format!("nbd: node {} sends an invalid reply", n + 1));
        };
        for reply in replies {
            self.request_done(reply);
        }
    }

    /// Connects the target of a migration to its engine of `epoch`.
    pub(crate) fn switch_device(&mut self, n: usize, volume: VolumeId, epoch: Epoch) {
        self.check_resumed(n, volume, epoch);
        let Some(device) = self.devices.0.get_mut(&(n, volume)) else { return };
        device.epoch = epoch;
        device.is_target = false;
        self.counters.count(Counter::Migrations, 1);
        if let Some(client) = self.client_at(n, volume) {
            self.switch_client(client, epoch);
        }
    }

    fn user_of_device(&self, n: usize, volume: VolumeId) -> Option<usize> {
        self.client_at(n, volume).filter(|client| self.clients[*client].uses_device())
    }

    /// Removes a device. A pod that still uses it exits.
    pub(crate) fn remove_device(&mut self, n: usize, volume: VolumeId) {
        if let Some(driver) = self.devices.0.remove(&(n, volume)).and_then(|device| device.driver) {
            self.close_socket(n, driver.socket);
        }
        if let Some(client) = self.user_of_device(n, volume) {
            self.end_client(client, Phase::Unstaging);
        }
    }
}

struct Host {
    world: Sender<World>,
    data: DataHandle,
    n: usize,
    inherited: Mutex<Vec<Box<dyn InheritedDevice>>>,
}

#[tonic::async_trait]
impl Devices for Host {
    fn default_frontend(&self) -> Result<Selection, NoFrontend> {
        Ok(Selection { kind: KIND, reason: REASON.to_owned() })
    }

    async fn create(
        &self,
        volume: VolumeId,
        _: Frontend,
        instance: EngineInstance,
        _: Option<DataKey>,
    ) -> Result<Arc<dyn Device>, Status> {
        Handle::new(&self.world, &self.data, self.n, volume).serve(instance).await
    }

    fn take_inherited(&self) -> Vec<Box<dyn InheritedDevice>> {
        std::mem::take(&mut self.inherited.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn fd_store_is_service(&self) -> bool {
        true
    }

    async fn fd_store_lost(&self) {
        core::future::pending().await
    }

    async fn maintain(&self) {}
}

struct Inherited {
    handle: Arc<Handle>,
    engines: BTreeSet<EngineInstance>,
    unreplicated: Option<Vec<Range<u64>>>,
}

#[tonic::async_trait]
impl InheritedDevice for Inherited {
    fn volume(&self) -> VolumeId {
        self.handle.volume
    }

    fn engines(&self) -> BTreeSet<EngineInstance> {
        self.engines.clone()
    }

    fn unreplicated(&self) -> Option<Vec<Range<u64>>> {
        self.unreplicated.clone()
    }

    fn key(&self) -> Option<&DataKey> {
        None
    }

    async fn add_engine(&mut self, instance: EngineInstance) {
        self.engines.insert(instance);
        self.handle.with_device(move |device| device.engines.insert(instance)).await;
    }

    async fn resume(&mut self, instance: EngineInstance) -> Result<Arc<dyn Device>, Status> {
        Arc::clone(&self.handle).serve(instance).await
    }

    async fn remove(self: Box<Self>) {
        let Handle { n, volume, .. } = *self.handle;
        self.handle.world.ask(move |world| world.check_taken_over(n, volume)).await;
        self.handle.remove(true).await;
    }
}

/// A daemon's reference to a [`KernelDevice`].
struct Handle {
    world: Sender<World>,
    data: DataHandle,
    n: usize,
    volume: VolumeId,
    limits_lifted: AtomicBool,
}

impl Handle {
    fn new(world: &Sender<World>, data: &DataHandle, n: usize, volume: VolumeId) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            data: data.clone(),
            n,
            volume,
            limits_lifted: AtomicBool::new(false),
        })
    }

    /// Carries out `action` after the time that a system call or a message to the fd store takes.
    async fn call<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut World, usize, VolumeId) -> T + Send + 'static,
    ) -> T {
        let Self { n, volume, .. } = *self;
        let millis = self.world.ask(|world| world.rng.between(1, 10)).await;
        runtime::sleep(Duration::from_millis(millis)).await;
        self.world.ask(move |world| action(world, n, volume)).await
    }

    /// Returns `None` if the device has been removed.
    async fn with_device<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut KernelDevice) -> T + Send + 'static,
    ) -> Option<T> {
        self.call(|world, n, volume| world.devices.0.get_mut(&(n, volume)).map(action)).await
    }

    /// The steps are those of `replicator/src/device/setup.rs`.
    async fn serve(self: Arc<Self>, engine: EngineInstance) -> Result<Arc<dyn Device>, Status> {
        let Self { n, volume, .. } = *self;
        let inherited = self.with_device(|device| device.write_back_log.clone()).await.flatten();
        let log = inherited.map_or_else(WriteBackLog::create, Ok)?;
        log.reset(engine);
        let logging = self.data.log_write_back(volume, log.clone()).await;
        logging.map_err(|error| data_status("starting the write-back log", &error))?;
        let (driver, socket) = self.world.ask(move |world| world.open_driver(n, volume)).await?;
        let attached = self.data.attach_kernel_nbd(volume, socket).await;
        attached.map_err(|error| data_status("NBD front-end", &error))?;
        self.call(move |world, n, volume| world.serve_device(n, volume, engine, driver, log))
            .await?;
        Ok(self)
    }
}

#[tonic::async_trait]
impl Device for Handle {
    fn frontend(&self) -> Frontend {
        Frontend::Kernel(KIND)
    }

    fn reason(&self) -> &str {
        REASON
    }

    fn path(&self) -> Option<&Path> {
        Some(Path::new("/dev/simulated"))
    }

    fn nbd_socket(&self) -> &Path {
        Path::new("simulated.sock")
    }

    fn key(&self) -> Option<&DataKey> {
        None
    }

    fn is_there(&self) -> bool {
        true
    }

    fn limits_lifted(&self) -> bool {
        self.limits_lifted.load(Ordering::Relaxed)
    }

    fn set_limits_lifted(&self, lifted: bool) {
        self.limits_lifted.store(lifted, Ordering::Relaxed);
    }

    async fn resize(&self, size: u64) -> Result<(), Status> {
        self.with_device(move |device| device.size = size).await;
        Ok(())
    }

    async fn relink(&self, _: usize) -> bool {
        false
    }

    async fn preserve(&self) {
        self.with_device(|device| device.preserved = true).await;
    }

    async fn save_note(&self) {}

    async fn is_preserved(&self) -> bool {
        self.with_device(|device| device.preserved).await == Some(true)
    }

    async fn disown(&self) {
        self.with_device(|device| device.preserved = false).await;
    }

    async fn suspend(&self) {
        self.with_device(|device| device.served = false).await;
        let _ = self.data.detach_frontends(self.volume).await;
    }

    /// The data threads fail these calls only if they have ended.
    async fn remove(&self, _: bool) {
        let _ = self.data.expect_end(self.volume).await;
        self.disown().await;
        self.call(World::remove_device).await;
        let _ = self.data.detach_frontends(self.volume).await;
    }
}

/// A pod uses its device with direct I/O, so there is no cache to flush.
#[tonic::async_trait]
impl DeviceUsers for Handle {
    async fn in_use(&self) -> bool {
        self.call(|world, n, volume| world.user_of_device(n, volume).is_some()).await
    }

    async fn users(&self) -> Vec<User> {
        Vec::new()
    }

    async fn users_were_killed(&self) -> bool {
        false
    }

    async fn thaw(&self) {}

    async fn flush(&self) -> Result<(), String> {
        Ok(())
    }
}
