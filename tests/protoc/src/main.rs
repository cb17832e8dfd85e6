//! Prints the path of a `protoc` that comes from crates.io.
//!
//! The build scripts of `proto` and of raft-rs run `protoc`. `scripts/with-build-tools` uses this one
//! where none is installed, so that contributors need neither root nor a package manager.
#![forbid(unsafe_code)]

fn main() {
    println!("{}", vendored::protoc_bin_path().display());
}
