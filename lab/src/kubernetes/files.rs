//! The files that a cluster needs: Kubernetes programs, images, and scripts for users and tests.

use super::Cluster;
use crate::daemons::{HOLDFAST, HOLDFAST_LAB};
use crate::exec::{run, run_verbose};
use crate::layout::Layout;
use anyhow::{Context as _, Result};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

/// Embedded in the program, so that it runs without a source tree.
const SCRIPTS: [(&str, &str); 18] = [
    ("tools", include_str!("../../../scripts/tools")),
    ("tools.lock", include_str!("../../../scripts/tools.lock")),
    ("go", include_str!("../../../scripts/go")),
    ("helm", include_str!("../../../scripts/helm")),
    ("node.sh", include_str!("node.sh")),
    ("guest.sh", include_str!("guest.sh")),
    ("kubernetes-programs", include_str!("../../../scripts/kubernetes-programs")),
    ("sidecars/go.mod", include_str!("../../../deploy/images/sidecars/go.mod")),
    (
        "sidecars/snapshot-verifier/main.go",
        include_str!("../../../deploy/images/sidecars/snapshot-verifier/main.go"),
    ),
    ("sidecars/go.sum", include_str!("../../../deploy/images/sidecars/go.sum")),
    ("coredns/go.mod", include_str!("../../coredns/go.mod")),
    ("coredns/go.sum", include_str!("../../coredns/go.sum")),
    ("coredns/main.go", include_str!("../../coredns/main.go")),
    ("functions", include_str!("../../../deploy/images/functions")),
    ("build", include_str!("../../../deploy/images/build")),
    ("cluster", include_str!("../../../deploy/images/cluster")),
    ("toolbox", include_str!("../../../deploy/images/toolbox")),
    ("store", include_str!("../../../deploy/images/store")),
];

/// The names of the fault injection scripts (see `tests/kubernetes/src/fixture.rs`).
const FAULTS: [&str; 7] = ["cut", "heal", "link-down", "link-up", "crash", "shutdown", "boot"];
/// Those for a control plane in the hub.
const HUB_FAULTS: [&str; 3] = ["api-cut", "api-heal", "new-control-plane"];
/// The scripts that move a role of a stacked control plane to a node.
const ROLES: [&str; 4] =
    ["lead-controller-manager", "lead-scheduler", "lead-etcd", "serve-kubelets"];

pub(super) fn script(dir: &Path, name: &str) -> PathBuf {
    dir.join("scripts").join(name)
}

fn executable(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755)))
        .with_context(|| format!("writing {}", path.display()))
}

pub(super) fn write_scripts(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir.join("scripts/sidecars/snapshot-verifier"))?;
    fs::create_dir_all(dir.join("scripts/coredns"))?;
    SCRIPTS.iter().try_for_each(|(name, text)| executable(&script(dir, name), text))
}

/// Returns the directory of the Kubernetes programs, after fetching missing ones. The first call
/// takes minutes.
pub(super) fn programs(dir: &Path, folder: Option<&Path>) -> Result<PathBuf> {
    let arguments: Vec<&Path> = folder.into_iter().collect();
    let output = run_verbose(&script(dir, "kubernetes-programs").to_string_lossy(), &arguments)?;
    // Helm cannot be fetched later, from within the cluster's network.
    run_verbose(&script(dir, "helm").to_string_lossy(), &["version"])?;
    Ok(PathBuf::from(output.trim()))
}

/// Preloads all images into each node's containerd directory.
pub(super) fn unpack_images(cluster: &Cluster, holdfast: &Path) -> Result<()> {
    let layout = &cluster.layout;
    let hub = Layout::namespace_path(&layout.hub());
    // Only a cluster with guests exists for shared volumes. No other depends on this download.
    let ganesha = match crate::shares::ganesha() {
        Ok(directory) => directory,
        Err(error) if cluster.guests > 0 => return Err(error),
        Err(error) => {
            eprintln!("this cluster cannot serve shared volumes: {error:#}");
            PathBuf::new()
        }
    };
    // Run in the hub's namespace, so that `down` finds and kills the processes.
    let mut args = vec![format!("--net={}", hub.display())];
    args.extend(["env".to_owned(), format!("HOLDFAST_GANESHA={}", ganesha.display())]);
    args.push(script(&layout.dir, "store").display().to_string());
    args.extend([holdfast, cluster.programs.as_path()].map(|path| path.display().to_string()));
    for node in 1..=cluster.nodes {
        let root = layout.node_dir(node).join("var/lib/containerd");
        args.push(root.display().to_string());
    }
    run("nsenter", &args).map(drop).context("unpacking the images")
}

/// Writes wrappers of `kubectl` and `helm`, and the fault injection scripts.
pub(super) fn write_commands(cluster: &Cluster, holdfast: &Path) -> Result<()> {
    let dir = cluster.layout.dir.display();
    let programs = cluster.programs.display();
    let hub = Layout::namespace_path(&cluster.layout.hub());
    for (name, folder) in [("kubectl", programs.to_string()), ("helm", format!("{dir}/scripts"))] {
        let wrapper = format!(
            "#!/bin/sh\nKUBECONFIG={dir}/kubeconfig exec nsenter --net={} {folder}/{name} \"$@\"\n",
            hub.display()
        );
        executable(&cluster.layout.dir.join(name), &wrapper)?;
    }
    // This provides `kubectl holdfast` when the directory is on the PATH.
    let plugin = cluster.layout.dir.join("kubectl-holdfast");
    let _ = fs::remove_file(&plugin);
    symlink(holdfast.join(HOLDFAST), plugin)?;
    let faults = cluster.layout.dir.join("faults");
    fs::create_dir_all(&faults)?;
    let program = holdfast.join(HOLDFAST_LAB);
    let command = |what| {
        format!("#!/bin/sh\nexec {} kubernetes {what} --dir {dir} \"$@\"\n", program.display())
    };
    executable(&faults.join("in"), &command("exec"))?;
    executable(&faults.join("fault"), &command("fault \"$(basename \"$0\")\""))?;
    for name in
        FAULTS.iter().chain(if cluster.stacked.is_some() { &ROLES[..] } else { &HUB_FAULTS })
    {
        symlink("fault", faults.join(name))?;
    }
    Ok(())
}
