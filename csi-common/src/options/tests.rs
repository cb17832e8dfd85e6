#![allow(clippy::unwrap_used)]
use super::*;
use tonic::Code;

fn parse(given: &[&str]) -> Result<Options, RequestError> {
    Options::parse(&given.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>())
}

fn check(given: &str, fs_type: FsType) -> Result<(), String> {
    parse(&[given]).and_then(|options| options.check(fs_type)).map_err(|error| {
        assert_eq!(error.code(), Code::InvalidArgument);
        error.to_string()
    })
}

#[test]
fn flags_go_to_the_kernel_and_the_rest_to_the_filesystem() {
    let none = MsFlags::empty();
    let table: &[(&[&str], MsFlags, &str)] = &[
        (&[], none, ""),
        (&["noatime"], MsFlags::MS_NOATIME, ""),
        (&["noatime,nosuid"], MsFlags::MS_NOATIME | MsFlags::MS_NOSUID, ""),
        (&["ro", "rw"], none, ""),
        (&["discard", "noatime", "commit=30"], MsFlags::MS_NOATIME, "discard,commit=30"),
        // As kubelet gives it on nodes with SELinux.
        (&["context=\"a:b:c:s0:c1,c2\"", "ro"], MsFlags::MS_RDONLY, "context=\"a:b:c:s0:c1,c2\""),
    ];
    for (given, flags, data) in table {
        let wanted = Options { flags: *flags, data: (*data).into() };
        assert_eq!(parse(given).unwrap(), wanted, "{given:?}");
    }
}

/// fstab lines carry options that do not affect the mount.
#[test]
fn fstab_options_are_interpreted_as_by_mount() {
    let harmless = "defaults,auto,noauto,_netdev,nofail,nouser,comment=for the database,x-systemd.automount,\
                    x-systemd.device-timeout=10s,x-gvfs-show,X-mount.mkdir,X-fstrim.notrim,silent,mand,,";
    assert_eq!(parse(&[harmless]).unwrap(), parse(&[]).unwrap());
    let owner = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    for (word, flags) in [
        ("user", owner | MsFlags::MS_NOEXEC),
        ("user=anna", owner | MsFlags::MS_NOEXEC),
        ("users", owner | MsFlags::MS_NOEXEC),
        ("users,exec", owner),
        ("owner", owner),
        ("group", owner),
    ] {
        assert_eq!(parse(&[word]).unwrap(), Options { flags, data: String::new() }, "{word}");
    }
}

#[test]
fn options_for_other_kinds_of_mount_are_rejected() {
    for option in [
        "bind",
        "rbind",
        "remount",
        "loop",
        "loop=/dev/loop3",
        "offset=4096",
        "x\0y",
        "move",
        "rshared",
        "X-mount.subdir=data",
        "verity.hashdevice=/dev/sdb",
    ] {
        let error = parse(&["noatime", option]).unwrap_err().to_string();
        assert!(error.contains("mount_flags") && error.contains(&format!("{option:?}")), "{error}");
    }
    assert!(parse(&[&"x".repeat(5000)]).is_err());
}

#[test]
fn invalid_option_error_names_accepted_values() {
    let table = [
        ("noatimee", FsType::Ext4, "\"noatimee\" is not accepted", "auto_da_alloc"),
        ("noatime,discrad", FsType::Xfs, "\"discrad\"", "allocsize"),
        ("nouuid", FsType::Ext4, "\"nouuid\"", "those of ext4"),
        ("errors=remount-ro", FsType::Xfs, "\"errors=remount-ro\"", "those of xfs"),
        ("data=fast", FsType::Ext4, "\"data=fast\"", "journal, ordered, writeback"),
        ("commit=30s", FsType::Ext4, "\"commit=30s\"", "seconds"),
        ("commit", FsType::Ext4, "\"commit\"", "seconds"),
        ("discard=1", FsType::Ext4, "\"discard=1\"", "without a value"),
        ("logbsize=48k", FsType::Xfs, "\"logbsize=48k\"", "16k, 32k"),
        ("norecovery", FsType::Xfs, "\"norecovery\"", "together with ro"),
        ("data=journal,delalloc", FsType::Ext4, "\"delalloc\"", "without data=journal"),
        ("usrjquota=aquota.user", FsType::Ext4, "\"usrjquota=aquota.user\"", "with jqfmt"),
    ];
    for (given, fs_type, word, accepted) in table {
        let error = check(given, fs_type).unwrap_err();
        assert!(error.contains(word) && error.contains(accepted), "{given}: {error}");
    }
    for (given, fs_type) in [
        ("discard,noatime,nodiratime,commit=30,_netdev,nofail", FsType::Ext4),
        ("data=writeback,journal_async_commit,barrier=0", FsType::Ext4),
        ("nouuid,logbsize=256k,logbufs=8,allocsize=1m,inode64", FsType::Xfs),
        ("ro,norecovery", FsType::Xfs),
        ("context=\"a:b:c:s0:c1,c2\"", FsType::Ext4),
    ] {
        check(given, fs_type).unwrap();
    }
}

#[test]
fn ext4_goes_read_only_on_errors_by_default() {
    let of = |given: &[&str], fs| parse(given).unwrap().with_defaults(fs, false).data;
    assert_eq!(of(&[], FsType::Ext4), "errors=remount-ro");
    assert_eq!(of(&["discard"], FsType::Ext4), "discard,errors=remount-ro");
    assert_eq!(of(&["errors=panic"], FsType::Ext4), "errors=panic");
    assert_eq!(of(&[], FsType::Xfs), "");
    let read_only = parse(&[]).unwrap().with_defaults(FsType::Xfs, true);
    assert_eq!(read_only.flags, MsFlags::MS_RDONLY);
}

#[test]
fn labels_are_left_out_where_there_is_no_selinux() {
    let options = parse(&["context=\"a:b:c:s0:c1,c2\",discard,rootcontext=x"]).unwrap();
    assert_eq!(options.without_labels().data, "discard");
}

/// The input has one entry of `mount_flags` per line.
#[test]
fn fuzzed_flags_are_accepted_or_rejected_with_a_reason() {
    fuzz::run(&fuzz::Target {
        name: "mount flags",
        corpus: vec![
            b"noatime,discard\ndata=ordered".to_vec(),
            b"ro\nnodev,nosuid,noexec\ncommit=30".to_vec(),
            b"context=\"a,b\",logbsize=32k\nallocsize=64k".to_vec(),
        ],
        words: &[b"bind", b"remount", b"rw", b",", b"=", b"\n", b"\0", b"x-", b"\"", b"0x", b"k"],
        longest: 300,
        repair: &fuzz::no_repair,
        decode: &|bytes| {
            let text = String::from_utf8_lossy(bytes);
            let given: Vec<String> = text.lines().map(str::to_owned).collect();
            let accepted = Options::parse(&given).and_then(|options| {
                assert!(options.data.len() <= MAX_DATA && !options.data.contains('\0'));
                let dangerous = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_MOVE;
                assert!(!options.flags.intersects(dangerous), "{:?}", options.flags);
                options.check(FsType::Ext4).or_else(|_| options.check(FsType::Xfs))
            });
            match accepted {
                Ok(()) => true,
                Err(error) => {
                    assert!(error.to_string().contains("accepted"), "{error}");
                    false
                }
            }
        },
    });
}

#[test]
fn options_of_a_share_are_divided_between_server_and_client() {
    let options =
        Options::parse(&["ro,noload,noatime,commit=9,context=\"a,b\"".to_owned()]).unwrap();
    let server = Options::parse(&["noatime,nosuid,nosymfollow,nodev,commit=9".to_owned()]).unwrap();
    let client = Options::parse(&["ro,noatime,context=\"a,b\"".to_owned()]).unwrap();
    assert_eq!(options.for_share_server(), server);
    assert_eq!(options.for_share_client(), client);
}
