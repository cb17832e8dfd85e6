//! The fd store's server: one thread that waits for daemons, signals and the end of the grace
//! period.

use crate::message::{Device, MAX_MESSAGE, Request, Response, decode, encode};
use hostio::ublk::{self, Label};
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

/// The connection limit. Normally there is one daemon, plus its successor while the kernel cleans
/// up the first.
const MAX_CLIENTS: usize = 8;
/// How long a terminating service waits for a daemon to take its devices. It is shorter than
/// Kubernetes' termination grace period.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// Keys and write-back logs count too.
const MAX_DEVICES: usize = 3 * 4096;

#[derive(Debug)]
struct Entry {
    device: Device,
    fuse: OwnedFd,
    /// The FUSE connection that was mounted there when the device was stored.
    connection: Option<u32>,
}

#[derive(Debug, Default)]
struct Kept {
    devices: BTreeMap<String, Entry>,
    /// The current or most recent client has stored or updated a device.
    served: bool,
}

#[derive(Debug)]
struct Client {
    link: OwnedFd,
    /// The client has the descriptors itself, because it stored a device or listed all of them.
    has_devices: bool,
}

/// How long an fd store runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// Started by a daemon. It runs while it has devices or clients, and removes its devices when
    /// it exits.
    OnDemand,
    /// Runs as a service until SIGTERM or SIGINT. A daemon that is connected at that time keeps the
    /// devices and passes them to the next fd store. If none is connected, the service waits for
    /// one, because both may be replaced at the same time.
    Service,
}

/// Serves connections on `listener` for its `life`. Removes the stored devices when no daemon was
/// connected for `grace`, and on exit. Failures to remove a device are written to stderr.
///
/// # Errors
/// Only if the kernel refuses to set up the signal descriptor or to poll.
pub fn serve(listener: UnixListener, grace: Duration, life: Life) -> io::Result<()> {
    let signals: SigSet = [Signal::SIGTERM, Signal::SIGINT].into_iter().collect();
    signals.thread_block()?;
    let signals = SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC)?;
    listener.set_nonblocking(true)?;
    let mut kept = Kept::default();
    let mut clients: Vec<Client> = Vec::new();
    // A daemon that only lists the devices and disconnects, as one in a crash loop does, does not
    // restart the grace period. Otherwise applications could wait forever.
    let mut alone_since = Instant::now();
    let mut ending: Option<Instant> = None;
    loop {
        if ending.is_some()
            && (kept.devices.is_empty() || clients.iter().any(|one| one.has_devices))
        {
            return Ok(());
        }
        let handover_left =
            ending.map_or(grace, |since| HANDOVER_TIMEOUT.saturating_sub(since.elapsed()));
        let grace_left = grace.saturating_sub(alone_since.elapsed()).min(handover_left);
        let idle = life == Life::Service && kept.devices.is_empty();
        let timeout = if !clients.is_empty() {
            match ending {
                Some(_) if handover_left.is_zero() => break,
                Some(_) => PollTimeout::from(u8::MAX),
                None => PollTimeout::NONE,
            }
        } else if idle {
            PollTimeout::NONE
        } else if !grace_left.is_zero() {
            // Rounded up, because a wait that ends too early would only be repeated.
            PollTimeout::try_from(grace_left + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX)
        } else if life == Life::Service && ending.is_none() {
            kept.remove_all();
            continue;
        } else {
            break;
        };
        let (stop, connecting, readable) = wait(&signals, &listener, &clients, timeout)?;
        if stop && life == Life::Service && !kept.devices.is_empty() && ending.is_none() {
            // Consume the signal. A second one ends the process at once.
            let _ = signals.read_signal();
            ending = Some(Instant::now());
        } else if stop {
            break;
        }
        let had_clients = !clients.is_empty();
        // Serve clients in connection order: a request on a connection that the daemon has
        // abandoned is older than one on its new connection.
        let mut gone = Vec::new();
        for index in readable {
            if kept.answer(&mut clients[index]).is_err() {
                gone.push(index);
            }
        }
        for index in gone.into_iter().rev() {
            clients.remove(index);
        }
        while connecting && clients.len() < MAX_CLIENTS {
            let Ok(client) = unix::accept(&listener) else { break };
            clients.push(Client { link: client, has_devices: false });
        }
        if clients.is_empty() && had_clients {
            if kept.devices.is_empty() && life == Life::OnDemand {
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

/// Waits for an event. Returns whether a signal arrived, whether a connection is pending, and the
/// indices of the clients that are readable or closed.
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
    let readable = (0..clients.len()).filter(|index| ready(&fds[index + 2])).collect();
    Ok((ready(&fds[0]), ready(&fds[1]), readable))
}

impl Kept {
    /// Answers one request of a readable client.
    fn answer(&mut self, client: &mut Client) -> io::Result<()> {
        let mut buffer = vec![0; MAX_MESSAGE];
        let (len, fd) = unix::receive(&client.link, &mut buffer)?;
        if len == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let response = match decode(&buffer[..len]) {
            Ok(request) => {
                client.has_devices |= matches!(request, Request::Keep(_));
                self.handle(request, fd)
            }
            Err(error) => Response::Refused { reason: format!("not a request: {error}") },
        };
        client.has_devices |= matches!(response, Response::End);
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
                let Some(fuse) = fd else {
                    return refused("the request has no descriptor attached");
                };
                if self.devices.len() >= MAX_DEVICES && !self.devices.contains_key(&device.volume) {
                    return refused("too many devices are stored");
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
                None => refused("this device is not stored"),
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
                    eprintln!("fd-store: volume {}: {error}", device.volume);
                }
                continue;
            }
            // The mount may belong to another device by now. If our FUSE connection has ended, that
            // device may even have reused its number.
            if fuse::is_disconnected(&fuse) || connection_at(&device.mount) != connection {
                eprintln!("fd-store: volume {}: already removed", device.volume);
                continue;
            }
            for error in crate::remove_device(&device.mount, &device.backing) {
                eprintln!("fd-store: volume {}: {error}", device.volume);
            }
        }
    }
}

fn delete_ublk(label: Label) -> Result<(), HostError> {
    let devices = ublk::find(label.owner())?;
    for device in &devices {
        if device.label() == label {
            device.delete()?;
        }
    }
    Ok(())
}

fn connection_at(mount: &Path) -> Option<u32> {
    fuse::connection_at(mount).ok().flatten()
}
