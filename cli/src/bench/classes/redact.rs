//! Decides which texts from the cluster may appear in a report, which is meant to be published.
//!
//! A word such as `nas1` may be a host or a password, so a value is shown only if it is a short number
//! or a known word. Messages of drivers and programs never reach a report at all.

use regex::Regex;
use std::sync::LazyLock;

pub const HIDDEN: &str = "(hidden)";

/// Values of parameters and mount options that say how a driver stores data.
const KNOWN_WORDS: &str = "true false yes no on off none default auto enabled disabled ignored \
    ext3 ext4 xfs btrfs zfs nfs nfs4 tmpfs overlay ceph cifs fuse virtiofs f2fs \
    high medium low any anywhere local best-effort strict-local v1 v2 db db_remote sequential random \
    thin thick lz4 zstd gzip always standard nvmf iscsi tcp rdma layering \
    gp2 gp3 io1 io2 st1 sc1 pd-standard pd-balanced pd-ssd pd-extreme hyperdisk-balanced \
    standard_lrs standardssd_lrs premium_lrs premiumv2_lrs ultrassd_lrs readonly readwrite \
    sync async dirsync barrier nobarrier discard nodiscard noatime nodiratime relatime lazytime \
    nodev nosuid noexec hard soft nolock noac ordered writeback journal";
/// Even a number is hidden if its key contains one of these.
const PRIVATE_KEYS: &str =
    "secret pass token key pin user account auth cred host server addr node port";
/// The domains of well-known drivers. Other provisioners are often named after their site.
const VENDORS: &str = "holdfast.dev longhorn.io portworx.com k8s.io kubernetes.io ceph.com linbit.com \
    openebs.io io.openebs.csi-mayastor rancher.io topolvm.io aws.com gke.io azure.com vmware.com \
    netapp.io openstack.org hetzner.cloud digitalocean.com";
/// The other words in the names of those vendors' drivers.
const DRIVER_WORDS: &str = "csi driver no provisioner local path hostpath volume storage block disk file \
    nfs smb iscsi lvm zfs rbd cephfs rook ceph pxd portworx linstor ebs efs pd filestore vsphere trident \
    cinder manila dobs";

/// An IPv4 address, also in the form that is usual in a name.
static ADDRESS: LazyLock<Regex> = LazyLock::new(|| pattern(r"[0-9]{1,3}([.-][0-9]{1,3}){3}"));
static NUMBER: LazyLock<Regex> = LazyLock::new(|| pattern(r"^[0-9]{1,7}(\.[0-9])?([kKMGT]i?)?$"));
static VERSION: LazyLock<Regex> = LazyLock::new(|| pattern(r"[0-9]+\.[0-9]+(\.[0-9]+)?"));

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the patterns are constants")
}

/// `text` if it is a short number or a known word.
pub fn word(text: &str) -> &str {
    let is_known = KNOWN_WORDS.split(' ').any(|known| known.eq_ignore_ascii_case(text));
    if is_known || NUMBER.is_match(text) { text } else { HIDDEN }
}

/// The value of a class's parameter. The keys are defined by the driver, and are shown.
pub fn parameter<'v>(key: &str, value: &'v str) -> &'v str {
    let key = key.to_lowercase();
    let is_private = key.ends_with("id") || PRIVATE_KEYS.split(' ').any(|part| key.contains(part));
    if is_private { HIDDEN } else { word(value) }
}

/// One entry of a class's `mountOptions`, which may be a list itself.
pub fn mount_options(options: &str) -> String {
    let shown = options.split(',').map(|option| match option.split_once('=') {
        Some((key, value))
            if key.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_') =>
        {
            format!("{key}={}", parameter(key, value))
        }
        _ => word(option).to_owned(),
    });
    Vec::from_iter(shown).join(",")
}

/// Of a driver that was installed under a name of the site's, such as `nas1.csi.k8s.io`, only the vendor is shown.
pub fn provisioner(name: &str) -> String {
    let (domain, path) = name.split_once('/').unwrap_or((name, ""));
    for vendor in VENDORS.split(' ') {
        let Some(prefix) = domain.strip_suffix(vendor) else { continue };
        if !prefix.is_empty() && !prefix.ends_with('.') {
            continue;
        }
        let mut words = prefix.split(['.', '-']).chain(path.split('-'));
        if words.all(|word| word.is_empty() || DRIVER_WORDS.split(' ').any(|known| known == word)) {
            return name.to_owned();
        }
        return format!("{HIDDEN}.{vendor}");
    }
    HIDDEN.to_owned()
}

/// The first version number in `text`. A kernel's suffix can name the machine that has built it.
pub fn version(text: &str) -> String {
    VERSION.find(text).map_or("unknown", |found| found.as_str()).to_owned()
}

/// Replaces addresses and the names of `nodes` in a name that the user has chosen, such as `local-worker-1`.
pub fn without_hosts(name: &str, nodes: &[String]) -> String {
    let mut shown = name.to_owned();
    for node in nodes {
        let host = node.split('.').next().filter(|host| host.parse::<u8>().is_err());
        for known in [node.as_str()].into_iter().chain(host).filter(|known| name.contains(known)) {
            let whole_word = pattern(&format!(r"(?-u:\b){}(?-u:\b)", regex::escape(known)));
            shown = whole_word.replace_all(&shown, "NODE").into_owned();
        }
    }
    ADDRESS.replace_all(&shown, "ADDRESS").into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_and_known_words_are_shown() {
        for (key, value) in [
            ("numberOfReplicas", "3"),
            ("bandwidth_limit", "100Mi"),
            ("dataLocality", "best-effort"),
            ("skuName", "Premium_LRS"),
            ("csi.storage.k8s.io/fstype", "xfs"),
        ] {
            assert_eq!(parameter(key, value), value);
        }
        for (key, value) in [
            ("server", "nas1"),
            ("target", "nas1"),
            ("portal", "10.0.0.7:3260"),
            ("gateway", "10.0.0.7"),
            ("gateway", "fd00::7"),
            ("resturl", "https://storage.example.org"),
            ("share", "/export/shop"),
            ("password", "123456"),
            ("projectID", "4711"),
            ("csi.storage.k8s.io/node-stage-secret-name", "default"),
        ] {
            assert_eq!(parameter(key, value), HIDDEN, "{key}");
        }
    }

    #[test]
    fn mount_options_keep_what_affects_durability() {
        assert_eq!(
            mount_options("nobarrier,nfsvers=4.1,addr=10.0.0.7,password=1234,nas1"),
            "nobarrier,nfsvers=4.1,addr=(hidden),password=(hidden),(hidden)"
        );
    }

    #[test]
    fn names_lose_their_hosts() {
        assert_eq!(provisioner("driver.longhorn.io"), "driver.longhorn.io");
        assert_eq!(provisioner("rancher.io/local-path"), "rancher.io/local-path");
        assert_eq!(provisioner("nas1.example.org/nfs"), HIDDEN);
        assert_eq!(provisioner("nas1.nfs.csi.k8s.io"), "(hidden).k8s.io");
        assert_eq!(provisioner("rancher.io/local-path-nas1"), "(hidden).rancher.io");
        assert_eq!(provisioner("nas1-k8s.io"), HIDDEN);
        assert_eq!(version("6.1.0-builder7"), "6.1.0");
        let nodes = ["worker-1.example.org".to_owned(), "a".to_owned()];
        assert_eq!(without_hosts("local-worker-1", &nodes), "local-NODE");
        assert_eq!(without_hosts("nfs-10-0-0-7", &nodes), "nfs-ADDRESS");
        assert_eq!(without_hosts("fast", &nodes), "fast");
    }
}
