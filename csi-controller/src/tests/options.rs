//! Mount options. Kubernetes stores them permanently in the PersistentVolume, so invalid ones must
//! be rejected at creation.

use super::*;
use proto::csi::volume_content_source::{Type, VolumeSource};

fn with(fs_type: &str, flags: &[&str]) -> VolumeCapability {
    let mount_flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let mount = MountVolume { fs_type: fs_type.into(), mount_flags, ..MountVolume::default() };
    capability(Mode::SingleNodeWriter, AccessType::Mount(mount))
}

fn asking(name: &str, capability: VolumeCapability) -> CreateVolumeRequest {
    let volume_capabilities = vec![capability];
    CreateVolumeRequest {
        volume_capabilities,
        capacity_range: range(400 * MIB, 0),
        ..valid_request(name)
    }
}

#[tokio::test]
async fn invalid_mount_options_are_rejected_before_creation() {
    let f = Fixture::new().await;
    let table: &[(&str, &[&str], &str, &str)] = &[
        ("", &["noatime", "discrad"], "\"discrad\"", "discard"),
        ("", &["bind"], "\"bind\"", "noatime"),
        ("ext4", &["loop,ro"], "\"loop\"", "noatime"),
        ("ext4", &["nouuid"], "\"nouuid\"", "ext4"),
        ("ext4", &["commit=often"], "\"commit=often\"", "seconds"),
        ("xfs", &["errors=remount-ro"], "\"errors=remount-ro\"", "xfs"),
    ];
    for (fs_type, flags, word, accepted) in table {
        let error = f.create(asking("pvc-1", with(fs_type, flags))).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument, "{flags:?}: {error}");
        assert!(error.message().contains(word) && error.message().contains(accepted), "{error}");
    }
    assert!(f.fake.control.state().volumes.is_empty());

    let fstab = &["defaults,noatime,_netdev,nofail", "x-systemd.automount", "comment=data"];
    f.create(asking("pvc-1", with("", fstab))).await.unwrap();
    f.create(asking("pvc-2", with("xfs", &["nouuid", "logbsize=256k"]))).await.unwrap();
    // The same name again, as Kubernetes would request it after the class was changed.
    let error = f.create(asking("pvc-1", with("", &["bind"]))).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument, "{error}");
}

/// A class may leave the filesystem to the source.
#[tokio::test]
async fn clone_options_are_checked_against_the_source_filesystem() {
    let f = Fixture::new().await;
    let source = f.create(asking("pvc-1", with("xfs", &[]))).await.unwrap().volume_id;
    let from_source = |name: &str, option: &str| {
        let source = Type::Volume(VolumeSource { volume_id: source.clone() });
        let volume_content_source = Some(VolumeContentSource { r#type: Some(source) });
        CreateVolumeRequest { volume_content_source, ..asking(name, with("", &[option])) }
    };
    let error = f.create(from_source("pvc-2", "data=ordered")).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument, "{error}");
    assert!(error.message().contains("those of xfs"), "{error}");
    f.create(from_source("pvc-2", "nouuid")).await.unwrap();
}

#[tokio::test]
async fn validation_names_the_invalid_option() {
    let f = Fixture::new().await;
    let volume = f.create(asking("pvc-1", with("xfs", &[]))).await.unwrap();
    for (option, confirmed) in [("nouuid", true), ("acl", false), ("remount", false)] {
        let request = ValidateVolumeCapabilitiesRequest {
            volume_id: volume.volume_id.clone(),
            volume_context: volume.volume_context.clone(),
            volume_capabilities: vec![with("", &[option])],
            ..Default::default()
        };
        let answer = f.service.validate_volume_capabilities(Request::new(request)).await.unwrap();
        let answer = answer.into_inner();
        assert_eq!(answer.confirmed.is_some(), confirmed, "{option}: {}", answer.message);
        assert!(confirmed || answer.message.contains(option), "{}", answer.message);
    }
}
