//! Prints the path of a `protoc` that comes from crates.io.
//!
//! The build scripts of `proto` and of raft-rs run `protoc`. `make check` uses this one on a
//! machine where none is installed, so that contributors need neither root nor a package manager.
#![forbid(unsafe_code)]

fn main() {
    println!("{}", vendored::protoc_bin_path().display());
}
