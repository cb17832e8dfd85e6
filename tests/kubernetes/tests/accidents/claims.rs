//! `holdfast adopt` in a Kubernetes that has some of the objects, or other ones in their place.

use super::support::{kubectl, lab, runbook, says};
use kubernetes::KUBECTL_TIMEOUT;
use kubernetes::fixture::Namespace;
use kubernetes::postgres::{Postgres, Spec};

const NAME: &str = "holdfast-e2e-claims";

#[test]
#[ignore = "only in `make prove`"]
fn volume_returns_to_its_claim_and_displaces_no_other() {
    let Some(cluster) = lab("volume_returns_to_its_claim_and_displaces_no_other") else { return };
    let namespace = Namespace::new(&cluster, NAME).unwrap();
    let run = |arguments: &str| kubectl(&cluster, &format!("-n {NAME} {arguments}"));
    let adopt = |more: &str, part| says(&cluster, &format!("adopt --apply --yes {more}"), part);
    // A volume that Kubernetes has never known.
    says(&cluster, "volume create imported --size 1Gi", "imported");
    adopt("", "--claim NAMESPACE/NAME");
    adopt(&format!("imported --claim {NAME}/data-pg-0"), "Done.");
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.sql(0, "create table kept as select 7").unwrap();
    let volume = format!("pv/holdfast-{}", postgres.volume(0).unwrap());
    let wait = |object: &str, phase: &str| {
        run(&format!("wait {object} --for=jsonpath={{.status.phase}}={phase} {KUBECTL_TIMEOUT}"))
    };

    postgres.scale(0).unwrap();
    run("delete pvc/data-pg-0");
    wait(&volume, "Released");
    assert!(runbook(&cluster, "2. Recreate the claims", 0).contains("rebind"));
    wait("pvc/data-pg-0", "Bound");

    // The application starts before its volume is adopted.
    says(&cluster, "gather volumes", "ReadWriteOnce");
    run(&format!("delete pvc/data-pg-0 {volume}"));
    postgres.scale(1).unwrap();
    says(&cluster, &format!("why pod/{NAME}/pg-0"), "holdfast adopt");
    adopt("", "is now bound to pvc-");
    adopt(&format!("imported --claim {NAME}/data-pg-1"), "Done.");
    postgres.scale(2).unwrap();
    assert_eq!(postgres.sql(1, "table kept").unwrap(), "7");

    run(&format!(r#"patch {volume} -p {{"spec":{{"persistentVolumeReclaimPolicy":"Delete"}}}}"#));
    drop(namespace);
    says(&cluster, "status", " 0 volumes");
}
