//! The controller's validation of mount options agrees with the running kernel.

use super::fixture::{Fixture, mount};
use csi_common::{FsType, Options};
use nix::mount::{MntFlags, umount2};
use proto::csi::VolumeCapability;
use proto::csi::volume_capability::AccessType;
use std::fs;
use std::path::Path;
use tonic::Code;

const EXT4: &str = "acl auto_da_alloc auto_da_alloc=0 barrier barrier=0 bh block_validity bsddf bsdgroups check=none commit=0 \
    commit=30 commit=0x10 commit=2147483 commit=30s commit=21474837 commit commit=-1 data=journal data=ordered data=writeback \
    data=fast data data_err=abort data_err=ignore dax dax=always dax=inode dax=never debug debug_want_extra_isize=32 \
    debug_want_extra_isize=5 delalloc dioread_lock dioread_nolock discard discard=1 errors=continue errors=panic errors=remount-ro \
    errors=x errors grpid grpjquota=aquota.group,jqfmt=vfsv0 grpquota i_version init_itable init_itable=10 inlinecrypt \
    inode_readahead_blks=0 inode_readahead_blks=32 inode_readahead_blks=3 journal=1 journal_async_commit \
    journal_async_commit,data=writeback journal_checksum journal_ioprio=7 journal_ioprio=8 journal_path=/dev/null jqfmt=vfsv1 \
    jqfmt=x max_batch_time=15000 max_dir_size_kb=1 mb_optimize_scan=1 mb_optimize_scan=2 mblk_io_submit min_batch_time=0 \
    minixdf no_mbcache no_prefetch_block_bitmaps noauto_da_alloc nobarrier nobh noblock_validity nocheck nodelalloc \
    nodioread_nolock nodiscard nogrpid noinit_itable nojournal_checksum nombcache nomblk_io_submit noquota noreservation nouid32 \
    nouuid nowarn_on_error oldalloc orlov prefetch_block_bitmaps prjquota quota reservation resgid=0 resgid=x resuid=1 \
    resuid=-1 stripe=16 sysvgroups user_xattr usrjquota=aquota.user usrjquota=aquota.user,jqfmt=vfsv1 \
    usrjquota=aquota.user,jqfmt=vfsv1,grpquota usrjquota=a/b,jqfmt=vfsv1 usrquota warn_on_error data=journal,delalloc \
    ro,norecovery ro,noload noatimee allocsize=4k lazytime,nodev,noatime _netdev,nofail,x-systemd.automount";

const XFS: &str = "allocsize=4k allocsize=1g allocsize=65536 allocsize=3m allocsize=2k allocsize=2g allocsize=0 attr2 barrier \
    bsdgroups commit=5 dax dax=always dax=inode dax=never dax=x discard discard=1 errors=remount-ro filestreams grpid ikeep inode32 \
    inode64 largeio logbsize=0 logbsize=16k logbsize=32768 logbsize=64K logbsize=256k logbsize=48k logbsize=512k logbufs=0 \
    logbufs=1 logbufs=2 logbufs=8 logbufs=9 logdev=/dev/null noalign noattr2 nobarrier nodiscard nogrpid noikeep nolargeio \
    noquota norecovery nouuid ro,norecovery sunit=8,swidth=8 swalloc sysvgroups user_xattr wsync lazytime,nodev,noatime \
    _netdev,nofail,x-systemd.automount";

async fn agree(fs_type: FsType, mib: u64, all: &str) {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(mib);
    node.stage(&volume, mount(fs_type.name())).await.unwrap();
    node.unstage(&volume).await.unwrap();
    node.stage(&volume, super::fixture::block()).await.unwrap();
    let device = node.device(&volume);
    let point = node.path("point");
    fs::create_dir(&point).unwrap();
    for given in all.split_whitespace() {
        let options = Options::parse(&[given.to_owned()]).unwrap();
        let flags = options.flags;
        let data = Some(options.data.as_str());
        let mounted = nix::mount::mount(Some(&device), &point, Some(fs_type.name()), flags, data);
        if mounted.is_ok() {
            umount2(&point, MntFlags::empty()).unwrap();
        }
        let accepted = options.check(fs_type);
        assert_eq!(
            accepted.is_ok(),
            mounted.is_ok(),
            "{fs_type} {given}: {accepted:?}, {mounted:?}"
        );
    }
}

#[tokio::test]
async fn ext4_takes_what_the_controller_accepts() {
    agree(FsType::Ext4, 64, EXT4).await;
}

#[tokio::test]
async fn xfs_takes_what_the_controller_accepts() {
    agree(FsType::Xfs, 300, XFS).await;
}

fn with(fs_type: &str, flags: &str) -> VolumeCapability {
    let mut capability = mount(fs_type);
    if let Some(AccessType::Mount(mount)) = &mut capability.access_type {
        mount.mount_flags = vec![flags.to_owned()];
    }
    capability
}

/// Options in a PersistentVolume may never have passed the controller's validation.
#[tokio::test]
async fn stage_names_the_option_that_the_kernel_rejects() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    let status = node.stage(&volume, with("ext4", "noatime,discrad")).await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    assert!(status.message().contains("\"discrad\""), "{status}");
    assert!(node.fake.control.state().attachments.is_empty());
    let fstab = "defaults,noatime,_netdev,nofail,x-systemd.automount,comment=data,context=\"a:b:c:s0:c1,c2\"";
    let selinux = fs::read_to_string("/proc/filesystems").unwrap().contains("selinuxfs");
    let fstab = if selinux { fstab.split(",context").next().unwrap() } else { fstab };
    node.stage(&volume, with("ext4", fstab)).await.unwrap();
    let table = hostio::mountinfo::MountTable::read().unwrap();
    let staged = table.top(Path::new(&node.path("stage"))).unwrap();
    assert!(staged.options.iter().any(|option| option == "noatime"), "{:?}", staged.options);
    node.unstage(&volume).await.unwrap();
}
