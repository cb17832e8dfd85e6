//! Administrative operations on Holdfast itself: update, uninstall and reinstall.

use super::support::update_all_pods;
use kubernetes::fixture::{Fixture, Namespace, SYSTEM};
use kubernetes::postgres::{Postgres, Spec};
use kubernetes::{KUBECTL_TIMEOUT, TIMEOUT};
use std::process::Command;

#[test]
fn an_update_of_all_nodes_does_not_disturb_the_database() {
    let Some(cluster) = Fixture::find("an_update_of_all_nodes_does_not_disturb_the_database")
    else {
        return;
    };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-update").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.exec(0, &["pgbench", "-U", "postgres", "-i", "-q", "-s", "5"]).unwrap();
    let before = postgres.pod(0).unwrap();
    // Run until stopped, because the update's duration is unknown.
    let bench = "touch /tmp/go; while [ -e /tmp/go ]; do pgbench -U postgres -n -c 2 -R 50 -T 5 || exit 1; done";
    let output = std::thread::scope(|scope| {
        let running = scope.spawn(|| postgres.exec(0, &["bash", "-c", bench]));
        update_all_pods(&cluster);
        postgres.exec(0, &["rm", "/tmp/go"]).unwrap();
        running.join().unwrap().unwrap()
    });
    assert!(output.contains("number of failed transactions: 0"), "{output}");
    assert!(!output.contains("aborted"), "{output}");
    let after = postgres.pod(0).unwrap();
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"], "the same pod");
    assert_eq!(after["status"]["containerStatuses"][0]["restartCount"], 0);
}

/// Installs and uninstalls Holdfast, using the `holdfast` program and the original manifests.
struct Installer<'a> {
    cluster: &'a Fixture,
    program: String,
    file: String,
}

impl<'a> Installer<'a> {
    fn find(cluster: &'a Fixture, test: &str) -> Option<Self> {
        let set = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let both = (set("HOLDFAST_E2E_CLI"), set("HOLDFAST_E2E_INSTALL"));
        let (Some(program), Some(file)) = both else {
            println!(
                "SKIPPED: {test}: it removes Holdfast (HOLDFAST_E2E_CLI: the path of holdfast, \
                 HOLDFAST_E2E_INSTALL: the installation manifests)"
            );
            return None;
        };
        Some(Self { cluster, program, file })
    }

    fn install(&self) {
        self.cluster.kubectl(&["apply", "-f", &self.file]).unwrap();
        for object in lab::kubernetes::WORKLOADS {
            let status = ["rollout", "status", object, "-n", SYSTEM, KUBECTL_TIMEOUT];
            self.cluster.kubectl(&status).unwrap();
        }
        self.cluster.wait_healthy(TIMEOUT).unwrap();
    }

    /// Runs `holdfast uninstall`, and returns whether it succeeded and its output.
    fn uninstall(&self, more: &[&str]) -> (bool, String) {
        let kubectl = self.cluster.program().to_str().unwrap();
        let mut command = Command::new(&self.program);
        let output = command.args(["uninstall", "--kubectl", kubectl]).args(more).output().unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8(text).unwrap())
    }
}

/// Returns Holdfast's objects, labels, taints and CSI registrations that remain in the API server.
fn leftover_objects(cluster: &Fixture) -> Vec<String> {
    let kinds = "csidrivers,storageclasses,priorityclasses,clusterroles,clusterrolebindings,namespaces,mutatingwebhookconfigurations,\
        validatingadmissionpolicies,validatingadmissionpolicybindings,crds";
    let served = cluster.kubectl(&["api-resources", "-o", "name"]).unwrap();
    let classes =
        ["volumeattributesclasses.storage.k8s.io", "volumesnapshotclasses.snapshot.storage.k8s.io"];
    let more = classes.into_iter().filter(|kind| served.lines().any(|line| line == *kind));
    let kinds = &std::iter::once(kinds).chain(more).collect::<Vec<_>>().join(",");
    let label = "app.kubernetes.io/name=holdfast";
    let mut found: Vec<String> = cluster
        .kubectl(&["get", kinds, "-l", label, "-o", "name", "--ignore-not-found"])
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect();
    for node in cluster.get(&["nodes"]).unwrap()["items"].as_array().unwrap() {
        let text = format!("{}{}", node["metadata"]["labels"], node["spec"]["taints"]);
        if text.contains("holdfast.dev/") {
            found.push(format!("node {}: {text}", node["metadata"]["name"]));
        }
    }
    for node in cluster.get(&["csinodes"]).unwrap()["items"].as_array().unwrap() {
        if node["spec"]["drivers"].to_string().contains("holdfast") {
            found.push(format!("csinode {}", node["metadata"]["name"]));
        }
    }
    found
}

/// Returns Holdfast's mounts, loop devices, sockets and files on the nodes, except those in `kept`.
fn leftovers_on_nodes(cluster: &Fixture, kept: &[&str]) -> Vec<String> {
    let check = "grep -E 'holdfast' /proc/self/mountinfo | grep -v -E ' - (overlay|tmpfs) | /(run/programs|run/node|var) '; \
                losetup --list --noheadings --output NAME,BACK-FILE | grep -E ' /volume|/(lib|data)/holdfast/'; \
                find /var/lib/kubelet/plugins /var/lib/kubelet/plugins_registry -name '*holdfast*'; \
                find /var/lib/holdfast /mnt/data/holdfast -mindepth 1 -maxdepth 1 2>/dev/null";
    let mut found = Vec::new();
    for node in cluster.nodes().unwrap() {
        let Some(text) = cluster.on_node(&node, check) else { continue };
        let left = text.lines().filter(|line| !kept.iter().any(|name| line.ends_with(name)));
        found.extend(left.map(|line| format!("{node}: {line}")));
    }
    found
}

#[test]
#[ignore = "only in `make prove`"]
fn uninstall_leaves_nothing_and_reinstall_finds_the_data() {
    let test = "uninstall_leaves_nothing_and_reinstall_finds_the_data";
    let Some(cluster) = Fixture::find(test) else { return };
    let Some(installer) = Installer::find(&cluster, test) else { return };
    cluster.wait_healthy(TIMEOUT).unwrap();
    let namespace = Namespace::new(&cluster, "holdfast-e2e-removal").unwrap();
    let postgres = Postgres::start(&cluster, &namespace, &Spec::default()).unwrap();
    postgres.sql(0, "create table kept as select generate_series(1, 1000) as n").unwrap();

    let (done, output) = installer.uninstall(&[]);
    assert!(
        !done && output.contains("holdfast-e2e-removal/pg-0"),
        "the error names the pod that uses a volume: {output}"
    );
    assert_eq!(
        postgres.sql(0, "select count(*) from kept").unwrap(),
        "1000",
        "the database is unaffected"
    );

    cluster.kubectl(&["create", "secret", "generic", "backup-key", "-n", SYSTEM]).unwrap();
    postgres.scale(0).unwrap();
    let (done, output) = installer.uninstall(&[]);
    assert!(done, "{output}");
    cluster.kubectl(&["get", "secret", "backup-key", "-n", SYSTEM]).expect("a user's Secret stays");
    cluster.kubectl(&["delete", "namespace", SYSTEM]).unwrap();
    assert_eq!(leftover_objects(&cluster), Vec::<String>::new());
    let kept = [
        "/identity.json",
        "/identity.json.mirror",
        "/pool",
        "/node-1",
        "/node-2",
        "/node-3",
        "/node-4",
        "/node-5",
    ];
    assert_eq!(leftovers_on_nodes(&cluster, &kept), Vec::<String>::new());

    installer.install();
    postgres.scale(1).unwrap();
    assert_eq!(postgres.sql(0, "select count(*) from kept").unwrap(), "1000");

    postgres.scale(0).unwrap();
    let (done, output) = installer.uninstall(&["--wipe"]);
    assert!(!done && output.contains("not confirmed"), "{output}");
    let (done, output) = installer.uninstall(&["--wipe", "--yes"]);
    assert!(output.contains("holdfast-e2e-removal/data-pg-0 will be deleted"), "{output}");
    assert!(done, "{output}");
    assert_eq!(leftover_objects(&cluster), Vec::<String>::new());
    assert_eq!(leftovers_on_nodes(&cluster, &[]), Vec::<String>::new());
    let claims =
        ["get", "persistentvolumeclaims,persistentvolumes", "-n", &namespace.name, "-o", "name"];
    assert_eq!(cluster.kubectl(&claims).unwrap().trim(), "", "no finalizer blocked their deletion");
    drop(namespace);

    installer.install();
    let nodes = cluster.nodes().unwrap();
    let volumes = cluster.holdfast(&nodes[0], &["volume", "list"]).unwrap();
    assert_eq!(volumes, serde_json::json!([]), "the new cluster is empty");
}
