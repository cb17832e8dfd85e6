//! Checks the kernel's features by using them, and that Holdfast's ports are free.

use super::check::{Check, Outcome};
use credentials::Cipher;
use frontend::select::{FUSE_RESEND_SINCE, Kind, NoFrontend, Selection};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};

/// Judges the result of creating a ring.
pub(super) fn io_uring<T>(created: io::Result<T>) -> Check {
    let Err(error) = created else { return Outcome::Ok.of("io_uring", "available") };
    let next = match error.kind() {
        ErrorKind::PermissionDenied => {
            "set the chart value node.enableIoUring=true, or the sysctl kernel.io_uring_disabled to 0 or \
             1; and run Holdfast as root without a seccomp filter (in a privileged container)"
        }
        ErrorKind::OutOfMemory => "free up memory, or raise the limit of locked memory (ulimit -l)",
        _ => "use Linux 5.11 or newer with CONFIG_IO_URING, without a seccomp filter that hides it",
    };
    Outcome::Missing.of("io_uring", format!("{error}; {next}"))
}

/// Judges the front-end that a node with this `kernel` version has selected. Having none counts as
/// `severity`, and so does one that every update would break, unless it `is_chosen` by the user.
pub(super) fn block_devices(
    selected: Result<Selection, NoFrontend>,
    kernel: (u32, u32),
    is_chosen: bool,
    severity: Outcome,
) -> Check {
    let linux = format!("Linux {}.{}", kernel.0, kernel.1);
    let (outcome, detail) = match selected.map(|selection| selection.kind) {
        Ok(Kind::FuseLoop) if kernel < FUSE_RESEND_SINCE => (
            if is_chosen { Outcome::Warning } else { severity },
            format!(
                "on {linux}, fuse-loop devices fail when the replicator restarts; install the \
                 kernel's modules so that `modprobe nbd` works, or use Linux 6.9 or newer"
            ),
        ),
        Ok(kind) => (Outcome::Ok, format!("{} on {linux}", kind.name())),
        Err(error) => (severity, format!("no volume can be attached here ({})", error.missing)),
    };
    outcome.of("block devices", detail)
}

/// Judges the cipher that suits this processor.
pub(super) fn processor(cipher: Cipher) -> Check {
    const NAME: &str = "processor";
    match cipher {
        Cipher::AesGcm => Outcome::Ok.of(NAME, "has the instructions for AES-GCM"),
        Cipher::ChaCha20 => Outcome::Warning.of(
            NAME,
            "lacks the instructions for AES-GCM, so replication uses ChaCha20 and more CPU time; give a \
             virtual machine the CPU type `host`, or one with PCLMULQDQ such as `Westmere`",
        ),
    }
}

/// Attempts an NFS mount without a server. That always fails, but first loads the kernel's module.
pub(super) fn try_nfs_mount() -> nix::Result<()> {
    mount(None::<&str>, "/proc", Some("nfs4"), MsFlags::empty(), Some("vers=4.1"))
}

/// Judges the result of [`try_nfs_mount`].
pub(super) fn nfs_client(attempt: nix::Result<()>) -> Check {
    const NAME: &str = "NFS client";
    match attempt {
        Ok(()) | Err(Errno::EINVAL) => Outcome::Ok.of(NAME, "available"),
        Err(Errno::ENODEV | Errno::EPROTONOSUPPORT) => Outcome::Warning.of(
            NAME,
            "the kernel has none, so pods with ReadWriteMany or ReadOnlyMany claims cannot run \
             here; install its NFS modules, and run `modprobe nfsv4`",
        ),
        Err(errno) => Outcome::Warning.of(NAME, format!("cannot be checked: {errno}")),
    }
}

pub(super) fn ports(ports: &[u16]) -> Check {
    let in_use = |bound: io::Result<_>| bound.is_err_and(|e| e.kind() == ErrorKind::AddrInUse);
    let taken = ports.iter().copied().filter(|port| {
        in_use(TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)))
            || in_use(TcpListener::bind((Ipv6Addr::UNSPECIFIED, *port)))
    });
    match taken.collect::<Vec<_>>().as_slice() {
        [] => Outcome::Ok.of("ports", format!("TCP {ports:?} are free")),
        taken => Outcome::Missing
            .of("ports", format!("TCP {taken:?} in use; stop the program that `ss -ltnp` shows")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_lack_comes_with_its_remedy() {
        let fuse = || Ok(Selection { kind: Kind::FuseLoop, reason: String::new() });
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        for (check, outcome, remedy) in [
            (io_uring::<()>(Err(Errno::EPERM.into())), Outcome::Missing, "io_uring_disabled"),
            (io_uring::<()>(Err(Errno::ENOSYS.into())), Outcome::Missing, "CONFIG_IO_URING"),
            (
                block_devices(fuse(), (6, 8), false, Outcome::Missing),
                Outcome::Missing,
                "modprobe nbd",
            ),
            (
                block_devices(fuse(), (6, 8), true, Outcome::Missing),
                Outcome::Warning,
                "modprobe nbd",
            ),
            (block_devices(fuse(), (6, 9), false, Outcome::Missing), Outcome::Ok, ""),
            (processor(Cipher::ChaCha20), Outcome::Warning, "CPU type `host`"),
            (nfs_client(Err(Errno::ENODEV)), Outcome::Warning, "modprobe nfsv4"),
            (nfs_client(Err(Errno::EINVAL)), Outcome::Ok, ""),
            (ports(&[listener.local_addr().unwrap().port()]), Outcome::Missing, "ss -ltnp"),
        ] {
            assert!(check.outcome == outcome && check.detail.contains(remedy), "{check:?}");
        }
    }
}
