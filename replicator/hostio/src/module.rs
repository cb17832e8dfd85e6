//! Loads a module of the kernel from within a container.

/// Has the kernel load the module `name`, if it has one. This needs `CAP_SYS_MODULE`, and returns when
/// the module is loaded or has failed to load.
///
/// The kernel runs the host's `modprobe` for a network interface that it does not know; see `dev_load` in
/// net/core/dev_ioctl.c. So the container needs neither that program nor the host's modules.
pub(crate) fn request(name: &str) {
    let _no_such_interface = nix::net::if_::if_nametoindex(name);
}
