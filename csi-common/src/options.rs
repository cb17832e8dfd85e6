//! Parses mount options as mount(8) does and converts them to the arguments of mount(2).
//!
//! Users often copy options from fstab, so those are accepted. Filesystem options are checked by
//! name, so that the controller rejects a volume that no node could mount.

mod known;

use crate::{FsType, RequestError};
use known::name;
use nix::mount::MsFlags;

/// Options of one mount: flags for the kernel, the rest for the filesystem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Flags of mount(2).
    pub flags: MsFlags,
    /// Options that the filesystem itself reads, separated by commas.
    pub data: String,
}

/// Maximum length of the filesystem options in bytes. The kernel allows one page.
const MAX_DATA: usize = 4095;

const FIELD: &str = crate::error::MOUNT_FLAGS;

/// MS_NOSYMFOLLOW of linux/mount.h, which `nix` does not name.
const NOSYMFOLLOW: MsFlags = MsFlags::from_bits_retain(256);

/// Flags that `user` and `users` imply in mount(8).
const SECURE: MsFlags = MsFlags::MS_NOEXEC.union(OWNER_SECURE);

/// Flags that `owner` and `group` imply.
const OWNER_SECURE: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);

/// Options meant for programs that read fstab. They do not affect the mount.
const FSTAB_ONLY: [&str; 14] = [
    "defaults", "auto", "noauto", "_netdev", "nofail", "nouser", "nousers", "noowner", "nogroup",
    "comment", "silent", "loud", "mand", "nomand",
];

/// Options that would turn the call into a different kind of mount.
const OTHER_MOUNTS: [&str; 16] = [
    "bind",
    "rbind",
    "move",
    "remount",
    "loop",
    "offset",
    "sizelimit",
    "encryption",
    "shared",
    "rshared",
    "private",
    "rprivate",
    "slave",
    "rslave",
    "unbindable",
    "runbindable",
];

/// SELinux options, which mount(8) omits on a system without SELinux.
const LABELS: [&str; 4] = ["context", "fscontext", "defcontext", "rootcontext"];

/// Options that skip the journal's replay, which would damage a writable filesystem.
const NO_REPLAY: [&str; 2] = ["noload", "norecovery"];

/// The effect of one option.
enum Meaning {
    Set(MsFlags),
    Clear(MsFlags),
    Nothing,
    OtherMount,
    /// Passed on to the filesystem.
    Data,
}

impl Options {
    /// Parses a capability's `mount_flags`. Each entry may hold several options, separated by
    /// commas. An option that is neither a kernel flag nor specific to mount(8) goes to the
    /// filesystem; [`Options::check`] validates those.
    ///
    /// # Errors
    /// INVALID_ARGUMENT.
    pub fn parse(given: &[String]) -> Result<Self, RequestError> {
        let mut flags = MsFlags::empty();
        let mut data: Vec<&str> = Vec::new();
        for option in given.iter().flat_map(|flags| split(flags)) {
            if option.contains('\0') {
                return Err(RequestError::invalid(FIELD, option, "text without NUL"));
            }
            match meaning(option) {
                Meaning::Set(flag) => flags |= flag,
                Meaning::Clear(flag) => flags &= !flag,
                Meaning::Nothing => {}
                Meaning::OtherMount => {
                    let accepted = "options for a plain mount of the volume's filesystem, such as noatime or discard";
                    return Err(RequestError::invalid(FIELD, option, accepted));
                }
                Meaning::Data => data.push(option),
            }
        }
        let data = data.join(",");
        if data.len() > MAX_DATA {
            return Err(RequestError::invalid(FIELD, &data, "at most 4095 bytes of options"));
        }
        Ok(Self { flags, data })
    }

    /// Checks that every kernel since 5.15 accepts these options for an `fs_type` that Holdfast
    /// formatted.
    ///
    /// # Errors
    /// INVALID_ARGUMENT, naming the option and what is accepted.
    pub fn check(&self, fs_type: FsType) -> Result<(), RequestError> {
        let data: Vec<&str> = split(&self.data).collect();
        let is_label = |option: &&str| LABELS.contains(&name(option));
        let of_fs: Vec<&str> = data.into_iter().filter(|option| !is_label(option)).collect();
        known::check(fs_type, &of_fs, self.read_only())
            .map_err(|(option, accepted)| RequestError::invalid(FIELD, option, accepted))
    }

    /// Adds Holdfast's default options for `fs_type`, unless the caller overrides them.
    #[must_use]
    pub fn with_defaults(mut self, fs_type: FsType, read_only: bool) -> Self {
        if read_only {
            self.flags |= MsFlags::MS_RDONLY;
        }
        let says_errors = split(&self.data).any(|option| name(option) == "errors");
        if fs_type == FsType::Ext4 && !says_errors {
            // Stop taking writes after the first write error. XFS shuts down by itself.
            self.add("errors=remount-ro");
        }
        self
    }

    /// Removes the SELinux options, which a kernel without SELinux rejects.
    #[must_use]
    pub fn without_labels(mut self) -> Self {
        let rest: Vec<&str> =
            split(&self.data).filter(|option| !LABELS.contains(&name(option))).collect();
        self.data = rest.join(",");
        self
    }

    /// The options of a shared volume's filesystem on its server. That mount is writable even if
    /// all clients only read, because the server records its clients there. It follows no symbolic
    /// links, which clients resolve themselves.
    #[must_use]
    pub fn for_share_server(&self) -> Self {
        let applies =
            |option: &&str| !LABELS.contains(&name(option)) && !NO_REPLAY.contains(option);
        let data: Vec<&str> = split(&self.data).filter(applies).collect();
        let mut flags = self.flags | OWNER_SECURE | NOSYMFOLLOW;
        flags.remove(MsFlags::MS_RDONLY);
        Self { flags, data: data.join(",") }
    }

    /// The options of a shared volume's NFS mount: those that do not depend on the filesystem.
    #[must_use]
    pub fn for_share_client(&self) -> Self {
        let labels: Vec<&str> =
            split(&self.data).filter(|option| LABELS.contains(&name(option))).collect();
        Self { flags: self.flags, data: labels.join(",") }
    }

    #[must_use]
    pub fn read_only(&self) -> bool {
        self.flags.contains(MsFlags::MS_RDONLY)
    }

    /// Adds an option for the filesystem.
    pub fn add(&mut self, option: &str) {
        if !self.data.is_empty() {
            self.data.push(',');
        }
        self.data.push_str(option);
    }

    /// Returns the flags that the remount of a bind mount must repeat, because the kernel would
    /// drop them otherwise. `options` are those of the source mount in the mount table.
    #[must_use]
    pub fn repeated<'a>(options: impl IntoIterator<Item = &'a String>) -> MsFlags {
        const PER_MOUNT: [&str; 7] =
            ["nosuid", "nodev", "noexec", "noatime", "nodiratime", "relatime", "nosymfollow"];
        let flags = options.into_iter().filter(|option| PER_MOUNT.contains(&option.as_str()));
        flags.fold(MsFlags::empty(), |all, option| match meaning(option) {
            Meaning::Set(flag) => all | flag,
            _ => all,
        })
    }
}

/// Splits at commas and skips empty options. A comma within quotes, as in an SELinux context, does
/// not split.
fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    let options = text.split(move |letter| {
        quoted ^= letter == '"';
        letter == ',' && !quoted
    });
    options.filter(|option| !option.is_empty())
}

fn meaning(option: &str) -> Meaning {
    use Meaning::{Clear, Nothing, OtherMount, Set};
    match option {
        "ro" => return Set(MsFlags::MS_RDONLY),
        "rw" => return Clear(MsFlags::MS_RDONLY),
        "nosuid" => return Set(MsFlags::MS_NOSUID),
        "suid" => return Clear(MsFlags::MS_NOSUID),
        "nodev" => return Set(MsFlags::MS_NODEV),
        "dev" => return Clear(MsFlags::MS_NODEV),
        "noexec" => return Set(MsFlags::MS_NOEXEC),
        "exec" => return Clear(MsFlags::MS_NOEXEC),
        "sync" => return Set(MsFlags::MS_SYNCHRONOUS),
        "async" => return Clear(MsFlags::MS_SYNCHRONOUS),
        "dirsync" => return Set(MsFlags::MS_DIRSYNC),
        "noatime" => return Set(MsFlags::MS_NOATIME),
        "atime" => return Clear(MsFlags::MS_NOATIME),
        "nodiratime" => return Set(MsFlags::MS_NODIRATIME),
        "diratime" => return Clear(MsFlags::MS_NODIRATIME),
        "relatime" => return Set(MsFlags::MS_RELATIME),
        "norelatime" => return Clear(MsFlags::MS_RELATIME),
        "strictatime" => return Set(MsFlags::MS_STRICTATIME),
        "nostrictatime" => return Clear(MsFlags::MS_STRICTATIME),
        "lazytime" => return Set(MsFlags::MS_LAZYTIME),
        "nolazytime" => return Clear(MsFlags::MS_LAZYTIME),
        "iversion" => return Set(MsFlags::MS_I_VERSION),
        "noiversion" => return Clear(MsFlags::MS_I_VERSION),
        "nosymfollow" => return Set(NOSYMFOLLOW),
        "symfollow" => return Clear(NOSYMFOLLOW),
        _ => {}
    }
    match name(option) {
        "user" | "users" => Set(SECURE),
        "owner" | "group" => Set(OWNER_SECURE),
        name if FSTAB_ONLY.contains(&name) || name.starts_with("x-") => Nothing,
        // The other X-mount options would choose another directory, owner or mode.
        "X-mount.mkdir" => Nothing,
        name if name.starts_with("X-mount.") || name.starts_with("verity.") => OtherMount,
        name if name.starts_with("X-") => Nothing,
        name if OTHER_MOUNTS.contains(&name) => OtherMount,
        _ => Meaning::Data,
    }
}

#[cfg(test)]
#[path = "options/tests.rs"]
mod tests;
