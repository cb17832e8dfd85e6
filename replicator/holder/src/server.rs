//! The holder's side: one thread that waits for daemons, signals and the end of its patience.

use crate::message::{Device, MAX_MESSAGE, Request, Response, decode, encode};
use hostio::ublk::{self, Label, UblkDevice};
use hostio::{HostError, fuse, unix};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::{Duration, Instant};

/// Connections at a time: a daemon, and its successor while the kernel buries the first.
const MAX_CLIENTS: usize = 8;
/// How long a service that is to end waits for a daemon to take what it keeps: shorter than Kubernetes waits before it kills.
const FAREWELL: Duration = Duration::from_secs(20);
/// Devices that are kept.
const MAX_DEVICES: usize = 4096;

#[derive(Debug)]
struct Entry {
    device: Device,
    fuse: OwnedFd,
    /// The FUSE connection that was mounted there when the device came.
    connection: Option<u32>,
}

#[derive(Debug, Default)]
struct Kept {
    devices: BTreeMap<String, Entry>,
    /// Somebody who serves devices is connected, or was the last who was.
    served: bool,
}

#[derive(Debug)]
struct Client {
    link: OwnedFd,
    /// It has the devices itself: those that it gave, or all that were kept.
    holds: bool,
}

/// How long a holder is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// As long as it keeps something or somebody is connected: it was started by a daemon, and its
    /// end is the end of what it keeps.
    Needed,
    /// Until SIGTERM or SIGINT: a service of its own. A daemon that is connected then keeps its
    /// devices and hands them to the next holder; if none is, one is waited for, because both may be replaced at once.
    Lasting,
}

/// Serves connections on `listener` for its `life`. When nobody was connected for `grace`, and when it
/// ends, what is kept is removed; what could not be is reported to stderr.
///
/// # Errors
/// Only if it cannot wait at all: the kernel's refusal of a signal or poll descriptor.
pub fn serve(listener: UnixListener, grace: Duration, life: Life) -> io::Result<()> {
    let signals: SigSet = [Signal::SIGTERM, Signal::SIGINT].into_iter().collect();
    signals.thread_block()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
    listener.set_nonblocking(true)?;
    let mut kept = Kept::default();
    let mut clients: Vec<Client> = Vec::new();
    // A daemon that only looks and goes, as one that cannot start does, is none: those who use the devices must
    // not wait for ever.
    let mut alone_since = Instant::now();
    let mut ending: Option<Instant> = None;
    loop {
        if ending.is_some() && (kept.devices.is_empty() || clients.iter().any(|one| one.holds)) {
            return Ok(());
        }
        let farewell = ending.map_or(grace, |since| FAREWELL.saturating_sub(since.elapsed()));
        let patience = grace.saturating_sub(alone_since.elapsed()).min(farewell);
        let idle = life == Life::Lasting && kept.devices.is_empty();
        let timeout = match clients.is_empty() {
            true if idle => PollTimeout::NONE,
            true if patience.is_zero() && life == Life::Lasting && ending.is_none() => {
                kept.remove_all();
                continue;
            }
            true if patience.is_zero() => break,
            // Rounded up: a wait that ends too early would only be repeated.
            true => PollTimeout::try_from(patience + Duration::from_millis(1))
                .unwrap_or(PollTimeout::MAX),
            false if ending.is_some() && farewell.is_zero() => break,
            false if ending.is_some() => PollTimeout::from(u8::MAX),
            false => PollTimeout::NONE,
        };
        let (stop, joining, speaking) = wait(&signals, &listener, &clients, timeout)?;
        if stop && life == Life::Lasting && !kept.devices.is_empty() && ending.is_none() {
            // Taken off: the next one is another order to end.
            let _ = signals.read_signal();
            ending = Some(Instant::now());
        } else if stop {
            break;
        }
        let had_clients = !clients.is_empty();
        // In the order in which they came: what a daemon said on a link that it has given up is older.
        let mut gone = speaking;
        gone.retain(|index| kept.answer(&mut clients[*index]).is_err());
        for index in gone.into_iter().rev() {
            clients.remove(index);
        }
        while joining && clients.len() < MAX_CLIENTS {
            let Ok(client) = unix::accept(&listener) else { break };
            clients.push(Client { link: client, holds: false });
        }
        if clients.is_empty() && had_clients {
            if kept.devices.is_empty() && life == Life::Needed {
                break;
            }
            if std::mem::take(&mut kept.served) {
                alone_since = Instant::now();
            }
        }
    }
    kept.remove_all();
    Ok(())
}

/// Waits: whether a signal came, somebody wants to connect, and which clients speak or are gone.
fn wait(
    signals: &SignalFd,
    listener: &UnixListener,
    clients: &[Client],
    timeout: PollTimeout,
) -> io::Result<(bool, bool, Vec<usize>)> {
    let mut fds = vec![
        PollFd::new(signals.as_fd(), PollFlags::POLLIN),
        PollFd::new(listener.as_fd(), PollFlags::POLLIN),
    ];
    fds.extend(clients.iter().map(|client| PollFd::new(client.link.as_fd(), PollFlags::POLLIN)));
    match poll(&mut fds, timeout) {
        Ok(_) | Err(nix::errno::Errno::EINTR) => {}
        Err(errno) => return Err(errno.into()),
    }
    let ready = |fd: &PollFd<'_>| fd.any().unwrap_or(false);
    let speaking = (0..clients.len()).filter(|index| ready(&fds[index + 2])).collect();
    Ok((ready(&fds[0]), ready(&fds[1]), speaking))
}

impl Kept {
    /// Answers one request of a client that speaks.
    fn answer(&mut self, client: &mut Client) -> io::Result<()> {
        let mut buffer = vec![0; MAX_MESSAGE];
        let (len, fd) = unix::receive(&client.link, &mut buffer)?;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let response = match decode(&buffer[..len]) {
            Ok(request) => {
                client.holds |= matches!(request, Request::Keep(_));
                self.handle(request, fd)
            }
            Err(error) => Response::Refused { reason: format!("not a request: {error}") },
        };
        client.holds |= matches!(response, Response::End);
        let fd = match &response {
            Response::Device(device) => {
                self.devices.get(&device.volume).map(|entry| entry.fuse.as_fd())
            }
            _ => None,
        };
        unix::send(&client.link, &encode(&response)?, fd)
    }

    fn handle(&mut self, request: Request, fd: Option<OwnedFd>) -> Response {
        let refused = |reason: &str| Response::Refused { reason: reason.to_owned() };
        self.served |= matches!(request, Request::Keep(_) | Request::Note { .. });
        match request {
            Request::Keep(device) => {
                let Some(fuse) = fd else { return refused("no descriptor came along") };
                if self.devices.len() >= MAX_DEVICES && !self.devices.contains_key(&device.volume) {
                    return refused("too many devices are kept");
                }
                let connection = connection_at(&device.mount);
                self.devices.insert(device.volume.clone(), Entry { device, fuse, connection });
                Response::Done
            }
            Request::Note { volume, note } => match self.devices.get_mut(&volume) {
                Some(entry) => {
                    entry.device.note = note;
                    Response::Done
                }
                None => refused("this device is not kept"),
            },
            Request::Forget { volume } => {
                self.devices.remove(&volume);
                Response::Done
            }
            Request::Next { after } => {
                let start = after.map_or(Bound::Unbounded, Bound::Excluded);
                let next = self.devices.range::<String, _>((start, Bound::Unbounded)).next();
                next.map_or(Response::End, |(_, entry)| Response::Device(entry.device.clone()))
            }
        }
    }

    fn remove_all(&mut self) {
        for entry in std::mem::take(&mut self.devices).into_values() {
            let Entry { device, fuse, connection } = entry;
            if let Some(label) = device.ublk {
                if let Err(error) = delete_ublk(Label(label)) {
                    eprintln!("device-holder: volume {}: {error}", device.volume);
                }
                continue;
            }
            // What is mounted there by now may be another's, under the number of ours if that is over.
            if fuse::is_over(&fuse) || connection_at(&device.mount) != connection {
                eprintln!("device-holder: volume {}: gone already", device.volume);
                continue;
            }
            for error in crate::remove_device(&device.mount, &device.backing) {
                eprintln!("device-holder: volume {}: {error}", device.volume);
            }
        }
    }
}

fn delete_ublk(label: Label) -> Result<(), HostError> {
    let devices = ublk::find(label.owner())?;
    devices.iter().filter(|device| device.label() == label).try_for_each(UblkDevice::delete)
}

fn connection_at(mount: &Path) -> Option<u32> {
    fuse::connection_at(mount).ok().flatten()
}
