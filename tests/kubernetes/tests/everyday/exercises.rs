//! What people try storage with before they trust it: other databases, other classes.

use kubernetes::bed::{Bed, Namespace};
use kubernetes::stateful_set::StatefulSet;
use kubernetes::{poll, services};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

fn sql(mariadb: &StatefulSet<'_>, ordinal: u32, statement: &str) -> String {
    mariadb
        .exec(ordinal, &["mariadb", "-u", "root", "-S", "/tmp/mariadb.sock", "-N", "-e", statement])
        .unwrap()
}

#[test]
fn mariadb_keeps_its_rows_through_probes_deletions_drains_and_scaling() {
    let test = "mariadb_keeps_its_rows_through_probes_deletions_drains_and_scaling";
    let Some(bed) = Bed::with_image(test, "localhost/mariadb:lab") else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-mariadb").unwrap();
    let mariadb = services::mariadb(&bed, &namespace).unwrap();
    let keep = "create database lab; create table lab.kept (n int primary key) engine=innodb; \
                insert into lab.kept with recursive s as (select 1 as n union all select n + 1 from s where n < 1000) select n from s";
    let rows = |ordinal| sql(&mariadb, ordinal, "select count(*) from lab.kept");
    sql(&mariadb, 0, keep);

    // The container is unhealthy: kubelet starts it anew, in the same pod.
    mariadb.exec(0, &["touch", "/tmp/sick"]).unwrap();
    let restarted = poll(PATIENCE, || {
        let pod = mariadb.pod(0).ok()?;
        (pod["status"]["containerStatuses"][0]["restartCount"] == 1).then_some(())
    });
    restarted.expect("the container is started again");
    mariadb.ready(0).unwrap();
    assert_eq!(rows(0), "1000");

    let uid = mariadb.pod(0).unwrap()["metadata"]["uid"].clone();
    namespace.delete_pod("mariadb-0").unwrap();
    mariadb.replaced(0, &uid).unwrap();
    assert_eq!(rows(0), "1000");

    mariadb.drain(0).unwrap();
    assert_eq!(rows(0), "1000");

    mariadb.scale(3).unwrap();
    sql(&mariadb, 2, keep);
    mariadb.scale(1).unwrap();
    mariadb.scale(3).unwrap();
    assert_eq!([rows(0), rows(2)], ["1000", "1000"], "claims are kept");
    mariadb.scale(1).unwrap();
}

#[test]
fn consul_has_its_quorum_and_its_values_again_whichever_pods_are_lost() {
    let test = "consul_has_its_quorum_and_its_values_again_whichever_pods_are_lost";
    let Some(bed) = Bed::with_image(test, "localhost/consul:lab") else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-consul").unwrap();
    let consul = services::consul(&bed, &namespace).unwrap();
    for lost in 1..=3 {
        let pods: Vec<String> = (0..lost).map(|ordinal| format!("consul-{ordinal}")).collect();
        let delete = ["delete", "pod", "-n", &namespace.name, "--grace-period=0", "--force"];
        let delete: Vec<&str> = delete.into_iter().chain(pods.iter().map(String::as_str)).collect();
        bed.kubectl(&delete).unwrap();
        println!("{lost} lost");
        services::consul_has_kept(&consul).unwrap();
    }
}

/// Classes as they were written for Portworx, and one of them the cluster's default.
#[test]
fn a_class_written_for_portworx_is_the_default_and_gives_two_copies() {
    let test = "a_class_written_for_portworx_is_the_default_and_gives_two_copies";
    let Some(bed) = Bed::find(test) else { return };
    let namespace = Namespace::new(&bed, "holdfast-e2e-portworx").unwrap();
    struct Class<'a>(&'a Bed);
    impl Drop for Class<'_> {
        fn drop(&mut self) {
            let _ = self.0.kubectl(&["delete", "storageclass", "holdfast-e2e-px"]);
        }
    }
    let _class = Class(&bed);
    let class = r#"
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast-e2e-px
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: csi.holdfast.dev
parameters: {repl: "2", priority_io: "high"}
allowVolumeExpansion: true
"#;
    bed.kubectl_with(&["apply", "-f", "-"], class).unwrap();
    let image = &bed.postgres;
    namespace
        .apply(&format!(
            r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: main}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: {image}
    imagePullPolicy: IfNotPresent
    command: [bash, -c, "echo kept > /data/file && exec sleep infinity"]
    volumeMounts: [{{name: data, mountPath: /data}}]
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: data}}}}]
"#
        ))
        .unwrap();
    let wait =
        ["wait", "pod/main", "-n", &namespace.name, "--for=condition=Ready", "--timeout=60s"];
    bed.kubectl(&wait).unwrap();
    let volume = bed.volume(&namespace.name, "data").unwrap();
    let nodes = bed.nodes().unwrap();
    let all = bed.holdfast(&nodes[0], &["volume", "list"]).unwrap();
    let found = all.as_array().unwrap().iter().find(|found| found["volume_id"] == volume.as_str());
    let copies = found.unwrap()["replicas"].as_array().unwrap();
    assert_eq!(copies.len(), 2);
    assert_ne!(copies[0]["node"], copies[1]["node"]);
}
