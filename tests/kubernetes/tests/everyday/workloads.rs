//! Workloads and StorageClasses that users try first: MariaDB, Consul, and a class from Portworx.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::stateful_set::StatefulSet;
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll, services};

const CLIENT: [&str; 7] = ["mariadb", "-u", "root", "-S", "/tmp/mariadb.sock", "-N", "-e"];

fn sql(mariadb: &StatefulSet<'_>, ordinal: u32, statement: &str) -> String {
    mariadb.exec(ordinal, &[&CLIENT[..], &[statement]].concat()).unwrap()
}

#[test]
#[ignore = "only in `make prove`"]
fn mariadb_keeps_its_rows_through_probes_deletions_drains_and_scaling() {
    let test = "mariadb_keeps_its_rows_through_probes_deletions_drains_and_scaling";
    let Some(cluster) = Fixture::with_image(test, "localhost/mariadb:lab") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-mariadb").unwrap();
    let mariadb = services::mariadb(&cluster, &namespace).unwrap();
    let keep = "create database lab; create table lab.kept (n int primary key) engine=innodb; \
                insert into lab.kept with recursive s as (select 1 as n union all select n + 1 from s where n < 1000) select n from s";
    // A restarted container can still be reported as ready while its server starts, so retry.
    let count = [&CLIENT[..], &["select count(*) from lab.kept"]].concat();
    let rows = |ordinal| mariadb.exec_with_retries(ordinal, &count).unwrap();
    sql(&mariadb, 0, keep);

    // The liveness probe fails, so kubelet restarts the container in the same pod.
    mariadb.exec(0, &["touch", "/tmp/sick"]).unwrap();
    let restarted = poll(TIMEOUT, || {
        let pod = mariadb.pod(0).ok()?;
        (pod["status"]["containerStatuses"][0]["restartCount"] == 1).then_some(())
    });
    restarted.expect("the container is restarted");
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
#[ignore = "only in `make prove`"]
fn consul_regains_quorum_and_data_after_pods_are_deleted() {
    let test = "consul_regains_quorum_and_data_after_pods_are_deleted";
    let Some(cluster) = Fixture::with_image(test, "localhost/consul:lab") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-consul").unwrap();
    let consul = services::consul(&cluster, &namespace).unwrap();
    for deleted in 1..=3 {
        let pods: Vec<String> = (0..deleted).map(|ordinal| format!("consul-{ordinal}")).collect();
        let delete = ["delete", "pod", "-n", &namespace.name, "--grace-period=0", "--force"];
        let delete: Vec<&str> = delete.into_iter().chain(pods.iter().map(String::as_str)).collect();
        cluster.kubectl(&delete).unwrap();
        println!("{deleted} deleted");
        services::consul_has_value(&consul).unwrap();
    }
}

/// A StorageClass with Portworx's parameters works unchanged, also as the cluster's default.
#[test]
fn portworx_class_works_as_default_and_gives_two_replicas() {
    let test = "portworx_class_works_as_default_and_gives_two_replicas";
    let Some(cluster) = Fixture::find(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-portworx").unwrap();
    struct Class<'a>(&'a Fixture);
    impl Drop for Class<'_> {
        fn drop(&mut self) {
            let _ = self.0.kubectl(&["delete", "storageclass", "holdfast-e2e-px"]);
        }
    }
    let _class = Class(&cluster);
    let class = include_str!("../../../../examples/storageclass-portworx.yaml");
    let class = class.replace("holdfast-portworx", "holdfast-e2e-px");
    cluster.kubectl_with(&["apply", "-f", "-"], &class).unwrap();
    let image = &cluster.postgres;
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
        ["wait", "pod/main", "-n", &namespace.name, "--for=condition=Ready", KUBECTL_TIMEOUT];
    cluster.kubectl(&wait).unwrap();
    let volume = cluster.volume(&namespace.name, "data").unwrap();
    let nodes = cluster.nodes().unwrap();
    let all = cluster.holdfast(&nodes[0], &["volume", "list"]).unwrap();
    let found = all.as_array().unwrap().iter().find(|found| found["volume_id"] == volume.as_str());
    let replicas = found.unwrap()["replicas"].as_array().unwrap();
    assert_eq!(replicas.len(), 2);
    assert_ne!(replicas[0]["node"], replicas[1]["node"]);
}
