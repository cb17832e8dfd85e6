//! The everyday lifecycle of pods and volumes: no data is lost, and all space is reclaimed.

use kubernetes::fixture::{Fixture, Namespace};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT, poll};

fn rows(postgres: &Postgres<'_>, ordinal: u32) -> String {
    postgres.sql(ordinal, "select count(*) from kept").unwrap()
}

fn fill(postgres: &Postgres<'_>, ordinal: u32) {
    postgres.sql(ordinal, "create table kept as select generate_series(1, 1000) as n").unwrap();
}

#[test]
fn data_survives_pod_deletion_and_container_crash() {
    let Some(cluster) = Fixture::find("data_survives_pod_deletion_and_container_crash") else {
        return;
    };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-pod").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    fill(&postgres, 0);
    let uid = postgres.pod(0).unwrap()["metadata"]["uid"].clone();
    namespace.delete_pod("pg-0").unwrap();
    postgres.replaced(0, &uid).unwrap();
    assert_eq!(rows(&postgres, 0), "1000");

    let restarts = |postgres: &Postgres<'_>| {
        postgres.pod(0).unwrap()["status"]["containerStatuses"][0]["restartCount"].as_u64()
    };
    assert_eq!(restarts(&postgres), Some(0));
    // Kill the container's main process, without letting it flush anything.
    let _ = postgres.exec(0, &["bash", "-c", "kill -QUIT 1"]);
    poll(TIMEOUT, || (restarts(&postgres) == Some(1)).then_some(()))
        .expect("the container is restarted");
    let back = poll(TIMEOUT, || postgres.sql(0, "select count(*) from kept").ok());
    assert_eq!(back.as_deref(), Some("1000"));
}

#[test]
fn drain_moves_database_to_another_node() {
    let Some(cluster) = Fixture::find("drain_moves_database_to_another_node") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-drain").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    fill(&postgres, 0);
    postgres.drain(0).unwrap();
    assert_eq!(rows(&postgres, 0), "1000");
    // A drain does not stop Holdfast on the node, so both replicas stay in sync.
    cluster.wait_healthy(TIMEOUT).unwrap();
}

#[test]
fn pods_reuse_their_claims_after_scaling() {
    let Some(cluster) = Fixture::find("pods_reuse_their_claims_after_scaling") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-scale").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.scale(3).unwrap();
    for ordinal in 0..3 {
        fill(&postgres, ordinal);
    }
    postgres.scale(5).unwrap();
    fill(&postgres, 4);
    postgres.scale(1).unwrap();
    let claims = || {
        let claims = cluster.get(&["persistentvolumeclaims", "-n", &namespace.name]).unwrap();
        claims["items"].as_array().unwrap().len()
    };
    assert_eq!(claims(), 5, "claims are kept");
    postgres.scale(5).unwrap();
    for ordinal in [0, 1, 2, 4] {
        assert_eq!(rows(&postgres, ordinal), "1000", "pg-{ordinal}");
    }
    assert_eq!(claims(), 5, "claims are reused");
}

/// Returns the ids of all volumes.
fn volumes(cluster: &Fixture) -> Vec<String> {
    let nodes = cluster.nodes().unwrap();
    let all = cluster.holdfast(&nodes[0], &["volume", "list"]).unwrap();
    let id = |volume: &serde_json::Value| volume["volume_id"].as_str().unwrap().to_owned();
    all.as_array().unwrap().iter().map(id).collect()
}

#[test]
fn deleting_a_claim_deletes_its_volume() {
    let Some(cluster) = Fixture::find("deleting_a_claim_deletes_its_volume") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-reclaim").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    fill(&postgres, 0);
    let id = postgres.volume(0).unwrap();
    assert!(volumes(&cluster).contains(&id));
    let claim =
        cluster.get(&["persistentvolumeclaim", "data-pg-0", "-n", &namespace.name]).unwrap();
    let volume = claim["spec"]["volumeName"].as_str().unwrap();
    postgres.scale(0).unwrap();
    cluster
        .kubectl(&["delete", "persistentvolumeclaim", "data-pg-0", "-n", &namespace.name])
        .unwrap();
    let gone = poll(TIMEOUT, || {
        let found =
            cluster.kubectl(&["get", "persistentvolume", volume, "--ignore-not-found"]).ok()?;
        (found.trim().is_empty() && !volumes(&cluster).contains(&id)).then_some(())
    });
    gone.expect("the volume and its replicas are deleted");
}

/// A StorageClass for XFS, which is deleted when this is dropped.
struct Xfs<'a>(&'a Fixture);

const XFS: &str = "holdfast-e2e-xfs";

impl<'a> Xfs<'a> {
    fn new(cluster: &'a Fixture) -> Self {
        let class =
            include_str!("../../../../examples/storageclass-xfs.yaml").replace("holdfast-xfs", XFS);
        cluster.kubectl_with(&["apply", "-f", "-"], &class).unwrap();
        Self(cluster)
    }
}

impl Drop for Xfs<'_> {
    fn drop(&mut self) {
        let _ = self.0.kubectl(&["delete", "storageclass", XFS, "--ignore-not-found"]);
    }
}

fn assert_expands(cluster: &Fixture, namespace: &Namespace, postgres: &Postgres<'_>) {
    fill(postgres, 0);
    let size = || -> u64 {
        let output = postgres.exec(0, &["df", "--output=size", "-k", "/data"]).unwrap();
        output.lines().last().unwrap().trim().parse().unwrap()
    };
    let before = size();
    let patch = r#"{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#;
    let claim = ["patch", "persistentvolumeclaim", "data-pg-0", "-n", &namespace.name, "-p", patch];
    cluster.kubectl(&claim).unwrap();
    poll(TIMEOUT, || (size() > before * 18 / 10).then_some(())).expect("the filesystem is larger");
    assert_eq!(rows(postgres, 0), "1000");
}

#[test]
fn xfs_volume_expands_online() {
    let Some(cluster) = Fixture::find("xfs_volume_expands_online") else { return };
    let _class = Xfs::new(&cluster);
    let namespace = Namespace::new(&cluster, "holdfast-e2e-expand-xfs").unwrap();
    let spec = Spec { class: XFS, ..Spec::default() };
    assert_expands(&cluster, &namespace, &Postgres::start(&cluster, &namespace, &spec).unwrap());
}

#[test]
fn ext4_volume_expands_online() {
    let test = "ext4_volume_expands_online";
    let Some(cluster) = Fixture::find(test) else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-expand").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    // EXT4_IOC_RESIZE_FS needs CAP_SYS_RESOURCE (bit 24), which root lacks on some test machines.
    let bounds = cluster.on_node(&postgres.node(0).unwrap(), "grep CapBnd /proc/1/status");
    let bits =
        bounds.and_then(|text| u64::from_str_radix(text.split_whitespace().last()?, 16).ok());
    if bits.is_some_and(|bits| bits & 1 << 24 == 0) {
        println!("SKIPPED: {test}: root on the node lacks CAP_SYS_RESOURCE");
        return;
    }
    assert_expands(&cluster, &namespace, &postgres);
}

fn pod(name: &str, image: &str, node: &str, claim: &str, block: bool) -> String {
    let (key, place) =
        if block { ("volumeDevices", "devicePath") } else { ("volumeMounts", "mountPath") };
    format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  terminationGracePeriodSeconds: 0
  affinity: {{nodeAffinity: {{requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{{matchExpressions:
    [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}]}}}}}}
  containers:
  - name: main
    image: {image}
    imagePullPolicy: IfNotPresent
    command: [sleep, infinity]
    {key}: [{{name: data, {place}: /volume}}]
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: {claim}}}}}]
"#
    )
}

fn claim(name: &str, mode: &str, access: &str) -> String {
    format!(
        r#"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: {name}}}
spec:
  storageClassName: holdfast-replicated
  volumeMode: {mode}
  accessModes: [{access}]
  resources: {{requests: {{storage: 64Mi}}}}
"#
    )
}

fn running(cluster: &Fixture, namespace: &str, name: &str) {
    let wait = ["wait", "pod", name, "-n", namespace, "--for=condition=Ready", KUBECTL_TIMEOUT];
    cluster.kubectl(&wait).unwrap();
}

#[test]
fn raw_block_volume_has_same_data_on_another_node() {
    let Some(cluster) = Fixture::find("raw_block_volume_has_same_data_on_another_node") else {
        return;
    };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-block").unwrap();
    let nodes = cluster.nodes().unwrap();
    namespace.apply(&claim("raw", "Block", "ReadWriteOnce")).unwrap();
    let exec = |pod: &str, command: &str| {
        cluster.kubectl(&["exec", "-n", &namespace.name, pod, "--", "bash", "-c", command]).unwrap()
    };
    namespace.apply(&pod("writer", &cluster.postgres, &nodes[0], "raw", true)).unwrap();
    running(&cluster, &namespace.name, "writer");
    let text = "dd if=/dev/urandom of=/volume bs=1M count=32 conv=fsync 2>/dev/null; \
                dd if=/volume bs=1M 2>/dev/null | sha256sum";
    let written = exec("writer", text);
    namespace.delete_pod("writer").unwrap();
    namespace.apply(&pod("reader", &cluster.postgres, &nodes[1], "raw", true)).unwrap();
    running(&cluster, &namespace.name, "reader");
    assert_eq!(exec("reader", "dd if=/volume bs=1M 2>/dev/null | sha256sum"), written);
}

#[test]
fn read_write_once_pod_admits_only_one_pod() {
    let Some(cluster) = Fixture::find("read_write_once_pod_admits_only_one_pod") else { return };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-rwop").unwrap();
    let nodes = cluster.nodes().unwrap();
    namespace.apply(&claim("only", "Filesystem", "ReadWriteOncePod")).unwrap();
    namespace.apply(&pod("first", &cluster.postgres, &nodes[0], "only", false)).unwrap();
    running(&cluster, &namespace.name, "first");
    namespace.apply(&pod("second", &cluster.postgres, &nodes[0], "only", false)).unwrap();
    let refused = "--for=condition=PodScheduled=false";
    cluster
        .kubectl(&["wait", "pod/second", "-n", &namespace.name, refused, KUBECTL_TIMEOUT])
        .unwrap();
    let second = cluster.get(&["pod", "second", "-n", &namespace.name]).unwrap();
    assert_eq!(second["status"]["phase"], "Pending", "the second pod waits");
    namespace.delete_pod("first").unwrap();
    running(&cluster, &namespace.name, "second");
}

#[test]
fn deployments_keep_their_volume_across_rollouts() {
    let Some(cluster) = Fixture::find("deployments_keep_their_volume_across_rollouts") else {
        return;
    };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-deployment").unwrap();
    for (name, strategy) in [
        ("recreate", "{type: Recreate}"),
        // The new pod waits in Pending or in NodeStage until the old one is gone.
        ("rolling", "{type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}"),
    ] {
        namespace.apply(&claim(name, "Filesystem", "ReadWriteOnce")).unwrap();
        let image = &cluster.postgres;
        let deployment = |version: u32| {
            format!(
                r#"
apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  replicas: 1
  strategy: {strategy}
  selector: {{matchLabels: {{app: {name}}}}}
  template:
    metadata: {{labels: {{app: {name}}}, annotations: {{version: "{version}"}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: {image}
        imagePullPolicy: IfNotPresent
        command: [bash, -c, "echo {version} >> /data/log && sync /data/log && exec sleep infinity"]
        volumeMounts: [{{name: data, mountPath: /data}}]
      volumes: [{{name: data, persistentVolumeClaim: {{claimName: {name}}}}}]
"#
            )
        };
        let object = format!("deployment/{name}");
        let cat = ["exec", "-n", &namespace.name, &object, "--", "cat", "/data/log"];
        let mut expected = String::new();
        for version in 1..=3 {
            namespace.apply(&deployment(version)).unwrap();
            let status = ["rollout", "status", &object, "-n", &namespace.name, KUBECTL_TIMEOUT];
            cluster.kubectl(&status).unwrap();
            // The pod has no probe, so it counts as ready before it has written its line.
            let line = format!("{version}\n");
            let log =
                poll(TIMEOUT, || cluster.kubectl(&cat).ok().filter(|log| log.contains(&line)));
            expected += &line;
            assert_eq!(log.as_ref(), Some(&expected), "{name}");
        }
    }
}

#[test]
fn generic_ephemeral_volume_is_deleted_with_its_pod() {
    let Some(cluster) = Fixture::find("generic_ephemeral_volume_is_deleted_with_its_pod") else {
        return;
    };
    let namespace = Namespace::new(&cluster, "holdfast-e2e-ephemeral").unwrap();
    let image = &cluster.postgres;
    let pod = format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{name: scratch}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: {image}
    imagePullPolicy: IfNotPresent
    command: [bash, -c, "echo kept > /data/file && exec sleep infinity"]
    volumeMounts: [{{name: data, mountPath: /data}}]
  volumes:
  - name: data
    ephemeral:
      volumeClaimTemplate:
        spec:
          storageClassName: holdfast-replicated
          accessModes: [ReadWriteOnce]
          resources: {{requests: {{storage: 64Mi}}}}
"#
    );
    namespace.apply(&pod).unwrap();
    running(&cluster, &namespace.name, "scratch");
    let exec = ["exec", "-n", &namespace.name, "scratch", "--"];
    let cat = [&exec[..], &["cat", "/data/file"]].concat();
    let file = poll(TIMEOUT, || cluster.kubectl(&cat).ok().filter(|text| !text.is_empty()));
    assert_eq!(file.as_deref(), Some("kept\n"));
    let source =
        cluster.kubectl(&[&exec[..], &["stat", "-f", "-c", "%T", "/data"]].concat()).unwrap();
    assert_eq!(source.trim(), "ext2/ext3", "the volume is a separate filesystem");
    let id = cluster.volume(&namespace.name, "scratch-data").unwrap();
    assert!(volumes(&cluster).contains(&id));
    namespace.delete_pod("scratch").unwrap();
    poll(TIMEOUT, || (!volumes(&cluster).contains(&id)).then_some(()))
        .expect("the volume is deleted with its pod");
}
