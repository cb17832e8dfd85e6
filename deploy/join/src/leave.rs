//! Cleans up a node when Holdfast is uninstalled. It runs after the daemons have stopped, with the
//! node's root filesystem mounted at a directory.
//!
//! Unless wiping is requested, the pool, the Raft log and the node's identity are kept, so that a
//! later installation finds them. Everything else is removed. Every step is idempotent.

use crate::files::{CONTROL_SOCKET, CREDENTIALS, CSI_NODE, IDENTITY, REPLICATOR, data_dir};
use crate::pool;
use anyhow::{Context as _, Result, bail, ensure};
use hostio::mountinfo::{Mount, MountTable};
use hostio::ublk;
use serde::Deserialize;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use types::NodeId;

/// The CSI driver's name, as used in kubelet's directories.
const DRIVER: &str = "csi.holdfast.dev";
/// Where csi-node has the private mounts of shared volumes, in kubelet's directory.
const SHARES: &str = "plugins/holdfast-shares";

/// The paths and options of a clean-up.
#[derive(Clone, Debug)]
pub struct Leave {
    /// Where the node's root directory is mounted, shared with the node.
    pub root: PathBuf,
    /// Holdfast's data directory, as a path on the node.
    pub directory: PathBuf,
    /// Kubelet's directory, as a path on the node.
    pub kubelet: PathBuf,
    /// Whether to remove the volume data too.
    pub wipe: bool,
    /// The replicator program, used to wipe a pool on a block device.
    pub replicator: PathBuf,
}

/// The keys of the replicator's configuration that the clean-up needs.
#[derive(Debug, Deserialize)]
struct Configuration {
    cluster: String,
    node: NodeId,
    pools: Vec<Pool>,
}

#[derive(Debug, Deserialize)]
struct Pool {
    path: PathBuf,
}

impl Configuration {
    /// ublk devices outlive all processes, and their I/O would wait forever for a daemon.
    fn delete_ublk_devices(&self) -> Result<()> {
        let Ok(cluster) = self.cluster.parse() else { return Ok(()) };
        for device in ublk::find(ublk::Owner::of(cluster, self.node))? {
            tracing::info!(device = %device.path().display(), "deleting");
            device.delete()?;
        }
        Ok(())
    }
}

impl Leave {
    /// Translates a path on the node to the path that this process sees.
    fn at(&self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Performs the clean-up.
    ///
    /// # Errors
    /// The replicator is still running, or an operating system error.
    pub fn run(&self) -> Result<()> {
        let directory = self.at(&self.directory);
        if UnixStream::connect(directory.join(CONTROL_SOCKET)).is_ok() {
            bail!("the replicator of this node still runs");
        }
        let configuration = self.configuration()?;
        // These go first, because an unmount would wait for their I/O.
        if let Some(configuration) = &configuration {
            configuration.delete_ublk_devices()?;
        }
        self.unmount()?;
        if let Some(configuration) = &configuration {
            for pool in &configuration.pools {
                self.release(&pool.path, configuration)?;
            }
            if self.wipe {
                self.wipe_added(configuration)?;
            }
        }
        let kubelet = self.at(&self.kubelet);
        remove(&kubelet.join("plugins").join(DRIVER))?;
        remove(&kubelet.join(format!("plugins_registry/{DRIVER}@reg.sock")))?;
        remove(&kubelet.join("plugins/kubernetes.io/csi").join(DRIVER))?;
        remove(&kubelet.join(SHARES))?;
        if self.wipe {
            return remove_own(&directory);
        }
        for entry in entries(&directory)? {
            let socket = entry.file_type()?.is_socket();
            let name = entry.file_name();
            // Credentials are removed because a later installation has a different CA.
            let generated = [CREDENTIALS, REPLICATOR, CSI_NODE];
            if socket || generated.iter().any(|file| name.to_string_lossy().starts_with(file)) {
                remove(&entry.path())?;
            }
        }
        // The node never joined, so there is nothing to keep.
        if !directory.join(IDENTITY).exists() && entries(&directory)?.is_empty() {
            remove_own(&directory)?;
        }
        Ok(())
    }

    /// Unmounts everything below the data directory, and the staging and private mounts of
    /// volumes. They are unused, because the last pod was removed earlier.
    fn unmount(&self) -> Result<()> {
        let own = self.at(&self.directory);
        let staged = self.at(&self.kubelet).join("plugins/kubernetes.io/csi").join(DRIVER);
        let shares = self.at(&self.kubelet).join(SHARES);
        let ours = |Mount { point, .. }: &&Mount| {
            point.starts_with(&staged)
                || point.starts_with(&shares)
                || (point.starts_with(&own) && *point != own)
        };
        loop {
            let table = MountTable::read()?;
            // Unmount the newest first, because it may cover others.
            let Some(mount) = table.below(Path::new("/")).find(ours) else { return Ok(()) };
            let point = &mount.point;
            if mount.fs_type == "nfs4" {
                // Its server is gone, so a listing or an ordinary unmount would never return.
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(share::detach(point))?;
                continue;
            }
            for device in loops_in(point)? {
                tracing::info!(device, "detaching");
                pool::losetup(&["--detach", &device])?;
            }
            tracing::info!(point = %point.display(), "unmounting");
            let done = Command::new("umount").arg("--lazy").arg(point).output();
            let done = done.context("starting umount")?;
            let error = String::from_utf8_lossy(&done.stderr);
            ensure!(done.status.success(), "umount {}: {}", point.display(), error.trim());
        }
    }

    fn configuration(&self) -> Result<Option<Configuration>> {
        let path = self.at(&self.directory).join(REPLICATOR);
        match crate::files::read_configuration(&self.at(&self.directory)) {
            Ok(text) => toml::from_str(&text).map(Some).context(path.display().to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).context(path.display().to_string()),
        }
    }

    /// Detaches the pool's loop device if it has one, and wipes the pool if requested.
    fn release(&self, pool: &Path, configuration: &Configuration) -> Result<()> {
        if !pool.starts_with("/dev") {
            return if self.wipe { remove(&self.at(pool)) } else { Ok(()) };
        }
        if pool.exists() && self.wipe {
            self.wipe_device(pool, &configuration.cluster)?;
        }
        let device = pool.to_string_lossy();
        let listed = pool::losetup(&["--list", "--noheadings", "--output", "NAME,BACK-FILE"])?;
        let over = listed.lines().find_map(|line| line.trim().strip_prefix(&*device));
        if let Some(file) = over.filter(|file| file.starts_with(' ')) {
            pool::losetup(&["--detach", &device])?;
            if self.wipe {
                // The kernel may report the path with this process's prefix for the node's root.
                let file = Path::new(file.trim());
                remove(&if file.starts_with(&self.root) { file.into() } else { self.at(file) })?;
            }
        }
        Ok(())
    }

    /// Wipes the disks from `holdfast pool add`, to which the replicator keeps links. Such files are
    /// in the data directory, and go with it.
    fn wipe_added(&self, configuration: &Configuration) -> Result<()> {
        for entry in entries(&data_dir(&self.at(&self.directory), configuration.node.0))? {
            if let Ok(device) = entry.path().read_link()
                && device.starts_with("/dev")
                && device.exists()
                && let Err(error) = self.wipe_device(&device, &configuration.cluster)
            {
                tracing::warn!("{} is left as it is: {error:#}", device.display());
            }
        }
        Ok(())
    }

    fn wipe_device(&self, device: &Path, cluster: &str) -> Result<()> {
        let done = Command::new(&self.replicator)
            .args(["pool", "wipe", "--cluster", cluster, "--pool"])
            .arg(device)
            .output()
            .with_context(|| format!("starting {}", self.replicator.display()))?;
        let error = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.success(), "wiping the pool: {}", error.trim());
        tracing::info!("{}", String::from_utf8_lossy(&done.stdout).trim());
        Ok(())
    }
}

fn entries(directory: &Path) -> Result<Vec<fs::DirEntry>> {
    match fs::read_dir(directory) {
        Ok(entries) => Ok(entries.collect::<Result<_, _>>()?),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| directory.display().to_string()),
    }
}

/// Removes a file or a directory tree if it exists.
fn remove(path: &Path) -> Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Ok(()) => tracing::info!(path = %path.display(), "removed"),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error).with_context(|| format!("removing {}", path.display())),
    }
    Ok(())
}

/// Removes the data directory. If the administrator mounted a filesystem there, it is emptied and
/// stays mounted.
fn remove_own(directory: &Path) -> Result<()> {
    let removed = remove(directory);
    let busy = |error: &std::io::Error| error.kind() == ErrorKind::ResourceBusy;
    match &removed {
        Err(error) if error.downcast_ref().is_some_and(busy) && entries(directory)?.is_empty() => {
            Ok(())
        }
        _ => removed,
    }
}

/// The loop devices that are backed by files directly in a mounted directory. A dead mount cannot
/// be listed and yields none.
fn loops_in(point: &Path) -> Result<Vec<String>> {
    let Ok(files) = fs::read_dir(point) else { return Ok(Vec::new()) };
    let mut devices = Vec::new();
    for file in files.filter_map(Result::ok) {
        let path = file.path();
        let path = path.to_string_lossy();
        let listed = pool::losetup(&["--noheadings", "--output", "NAME", "--associated", &path])?;
        devices.extend(listed.lines().map(|line| line.trim().to_owned()));
    }
    Ok(devices)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn node(root: &Path, wipe: bool) -> Leave {
        let directory = root.join("var/lib/holdfast");
        let plugins = root.join("var/lib/kubelet/plugins");
        fs::create_dir_all(directory.join("node-1")).unwrap();
        fs::create_dir_all(plugins.join("csi.holdfast.dev")).unwrap();
        fs::create_dir_all(plugins.join("other.example")).unwrap();
        for name in [IDENTITY, "pool", "node-1/log"] {
            fs::write(directory.join(name), "kept").unwrap();
        }
        let text = "cluster = \"c\"\npools = [{path = \"/var/lib/holdfast/pool\"}]\nnode = 1\n";
        fs::write(directory.join(REPLICATOR), text).unwrap();
        fs::write(directory.join(CSI_NODE), "").unwrap();
        drop(std::os::unix::net::UnixListener::bind(directory.join(CONTROL_SOCKET)).unwrap());
        Leave {
            root: root.to_owned(),
            directory: "/var/lib/holdfast".into(),
            kubelet: "/var/lib/kubelet".into(),
            wipe,
            replicator: "/nonexistent".into(),
        }
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> = entries(directory)
            .unwrap()
            .into_iter()
            .map(|entry| entry.file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn cleanup_keeps_only_data_and_is_idempotent() {
        let root = tempfile::tempdir().unwrap();
        let leave = node(root.path(), false);
        for _ in 0..2 {
            leave.run().unwrap();
            let directory = root.path().join("var/lib/holdfast");
            assert_eq!(names(&directory), [IDENTITY, "node-1", "pool"]);
            assert_eq!(names(&root.path().join("var/lib/kubelet/plugins")), ["other.example"]);
        }
    }

    #[test]
    fn wipe_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        let mut leave = node(root.path(), true);
        let pool = root.path().join("srv/pool");
        fs::create_dir_all(pool.parent().unwrap()).unwrap();
        fs::write(&pool, "data").unwrap();
        let text = "cluster = \"c\"\npools = [{path = \"/srv/pool\"}]\nnode = 1\n";
        fs::write(root.path().join("var/lib/holdfast").join(REPLICATOR), text).unwrap();
        leave.run().unwrap();
        assert_eq!(names(&root.path().join("var/lib")), ["kubelet"]);
        assert_eq!(names(&root.path().join("srv")), Vec::<String>::new());
        leave.wipe = false;
        leave.run().unwrap();
    }

    /// Re-executes itself in a private mount namespace, so that no mount outlives the test.
    #[test]
    fn mounted_data_directory_is_emptied_but_kept() {
        const INSIDE: &str = "HOLDFAST_TEST_OWN_MOUNTS";
        let run = |command: &mut Command| assert!(command.status().unwrap().success());
        if std::env::var_os(INSIDE).is_none() {
            if !Command::new("unshare")
                .args(["--mount", "true"])
                .output()
                .is_ok_and(|output| output.status.success())
            {
                return println!("SKIPPED: mounted_data_directory_is_emptied_but_kept: needs root");
            }
            let test = std::env::current_exe().unwrap();
            let name = "leave::tests::mounted_data_directory_is_emptied_but_kept";
            let mut unshare = Command::new("unshare");
            return run(unshare.arg("--mount").arg(test).args(["--exact", name]).env(INSIDE, "1"));
        }
        let root = tempfile::tempdir().unwrap();
        let leave = node(root.path(), true);
        let directory = root.path().join("var/lib/holdfast");
        run(Command::new("mount").args(["-t", "tmpfs", "holdfast"]).arg(&directory));
        fs::write(directory.join("pool"), "data").unwrap();
        for _ in 0..2 {
            leave.run().unwrap();
            assert_eq!(names(&directory), Vec::<String>::new());
        }
        run(Command::new("umount").arg(&directory));
    }

    #[test]
    fn cleanup_is_refused_while_the_replicator_runs() {
        let root = tempfile::tempdir().unwrap();
        let leave = node(root.path(), true);
        let socket = root.path().join("var/lib/holdfast").join(CONTROL_SOCKET);
        remove(&socket).unwrap();
        let _daemon = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        assert!(leave.run().unwrap_err().to_string().contains("still runs"));
        assert!(root.path().join("var/lib/holdfast/pool").exists());
    }
}
