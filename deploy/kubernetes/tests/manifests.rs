//! Checks the rendered manifests: every field is one that Kubernetes knows, the RBAC permissions
//! are exactly those listed here, and the checked-in `holdfast.yaml` matches the chart.
#![allow(clippy::unwrap_used)]

use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment};
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, PodSpec, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::{Ingress, NetworkPolicy};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding};
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass, VolumeAttributesClass};
use manifests::generate;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const DEPLOYMENTS: [&str; 3] = ["holdfast-ca", "holdfast-controller", "holdfast-web"];

/// The objects for a cluster with snapshots, VolumeAttributesClasses and virtual machines.
fn documents() -> Vec<Value> {
    documents_with(
        "--set snapshots.enabled=true,snapshots.groups=true,snapshots.metadata=true,volumeAttributesClasses.enabled=true,virtualMachines.enabled=true \
         --set web.host=holdfast.example,web.ingressClassName=traefik",
    )
}

fn documents_with(arguments: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(&generate(arguments).unwrap()).unwrap()
}

/// As in the CSI project's CRD, which is not part of Kubernetes.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct VolumeSnapshotClass {
    api_version: String,
    kind: String,
    metadata: k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta,
    driver: String,
    deletion_policy: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameters: Option<BTreeMap<String, String>>,
}

fn kind(document: &Value) -> &str {
    document["kind"].as_str().unwrap()
}

fn deployment<'a>(documents: &'a [Value], name: &str) -> &'a Value {
    let mut deployments = documents.iter().filter(|document| kind(document) == "Deployment");
    deployments.find(|document| document["metadata"]["name"] == name).unwrap()
}

/// Round-trips `document` through its Kubernetes type, which drops unknown fields.
fn known<T: DeserializeOwned + Serialize>(document: &Value) -> Value {
    let typed: T = serde_json::from_value(document.clone()).unwrap_or_else(|error| {
        panic!("{} {}: {error}", kind(document), document["metadata"]["name"])
    });
    serde_json::to_value(typed).unwrap()
}

/// Collects the fields of `given` that are missing or different in `known`.
fn collect_differences(path: &str, given: &Value, known: &Value, found: &mut Vec<String>) {
    match (given, known) {
        (Value::Object(given), Value::Object(known)) => {
            for (key, value) in given {
                match known.get(key) {
                    Some(known) => {
                        collect_differences(&format!("{path}.{key}"), value, known, found)
                    }
                    None if *value == Value::Object(Default::default()) => {}
                    None => found.push(format!("{path}.{key}")),
                }
            }
        }
        (Value::Array(given), Value::Array(known)) if given.len() == known.len() => {
            for (index, (given, known)) in given.iter().zip(known).enumerate() {
                collect_differences(&format!("{path}[{index}]"), given, known, found);
            }
        }
        _ if given == known => {}
        _ => found.push(format!("{path}: {given} became {known}")),
    }
}

#[test]
fn kubernetes_knows_every_field() {
    let mut found = Vec::new();
    for document in documents() {
        let typed = match kind(&document) {
            "Namespace" => known::<Namespace>(&document),
            "CSIDriver" => known::<CSIDriver>(&document),
            "StorageClass" => known::<StorageClass>(&document),
            "VolumeAttributesClass" => known::<VolumeAttributesClass>(&document),
            "PodTemplate" => known::<k8s_openapi::api::core::v1::PodTemplate>(&document),
            // Kubernetes checks them strictly in every scenario.
            "CustomResourceDefinition" => continue,
            "Ingress" => known::<Ingress>(&document),
            "VolumeSnapshotClass" | "VolumeGroupSnapshotClass" => {
                known::<VolumeSnapshotClass>(&document)
            }
            "PriorityClass" => known::<PriorityClass>(&document),
            "ServiceAccount" => known::<ServiceAccount>(&document),
            "Role" => known::<Role>(&document),
            "RoleBinding" => known::<RoleBinding>(&document),
            "ClusterRole" => known::<ClusterRole>(&document),
            "ClusterRoleBinding" => known::<ClusterRoleBinding>(&document),
            "ConfigMap" => known::<ConfigMap>(&document),
            "DaemonSet" => known::<DaemonSet>(&document),
            "Deployment" => known::<Deployment>(&document),
            "Service" => known::<Service>(&document),
            "MutatingWebhookConfiguration" => known::<MutatingWebhookConfiguration>(&document),
            "PodDisruptionBudget" => known::<PodDisruptionBudget>(&document),
            "NetworkPolicy" => known::<NetworkPolicy>(&document),
            "ValidatingAdmissionPolicy" => known::<ValidatingAdmissionPolicy>(&document),
            "ValidatingAdmissionPolicyBinding" => {
                known::<ValidatingAdmissionPolicyBinding>(&document)
            }
            other => panic!("{other} is a kind that this test does not know"),
        };
        let name = format!("{} {}", kind(&document), document["metadata"]["name"]);
        collect_differences(&name, &document, &typed, &mut found);
    }
    assert_eq!(found, Vec::<String>::new());
}

/// All RBAC permissions, as (role, resource, verbs). Adding one should be a deliberate change here.
const PERMISSIONS: &[(&str, &str, &str)] = &[
    ("holdfast-administrator", "backuplistings", "list"),
    ("holdfast-administrator", "backuprestores", "create delete list"),
    ("holdfast-administrator", "backupschedules", "get list"),
    ("holdfast-administrator", "backupschedules", "patch"),
    ("holdfast-administrator", "backuptargets", "get list"),
    ("holdfast-administrator", "backuptargets", "patch"),
    ("holdfast-administrator", "certificatesigningrequests", "create get"),
    ("holdfast-administrator", "clusterrolebindings", "list"),
    ("holdfast-administrator", "clusters", "administer operate view"),
    ("holdfast-administrator", "configmaps", "get patch"),
    ("holdfast-administrator", "configmaps", "get"),
    ("holdfast-administrator", "deployments", "get"),
    ("holdfast-administrator", "events", "list"),
    ("holdfast-administrator", "leases", "get"),
    ("holdfast-administrator", "namespaces", "get"),
    ("holdfast-administrator", "nodes", "list"),
    ("holdfast-administrator", "persistentvolumeclaims", "get list"),
    ("holdfast-administrator", "persistentvolumes", "list"),
    ("holdfast-administrator", "pods", "list"),
    ("holdfast-administrator", "snapshotschedules", "get list"),
    ("holdfast-administrator", "storageclasses", "list"),
    ("holdfast-backup-operator", "backuprestores", "create"),
    ("holdfast-backup-operator", "backupschedules", "patch"),
    ("holdfast-backups", "backuplistings", "create delete list patch"),
    ("holdfast-backups", "backuprestores", "list watch"),
    ("holdfast-backups", "backuprestores/status", "patch"),
    ("holdfast-backups", "backupschedules", "list watch"),
    ("holdfast-backups", "backupschedules/status", "patch"),
    ("holdfast-backups", "backupsources", "list watch"),
    ("holdfast-backups", "backuptargets", "get list watch"),
    ("holdfast-backups", "backupsources/status", "patch"),
    ("holdfast-backups", "backuptargets/status", "patch"),
    ("holdfast-backups", "events", "list"),
    ("holdfast-backups", "jobs", "create delete list"),
    ("holdfast-backups", "namespaces", "get"),
    ("holdfast-backups", "persistentvolumeclaims", "create delete"),
    ("holdfast-backups", "pods/log", "get"),
    ("holdfast-backups", "podtemplates", "get"),
    ("holdfast-backups", "secrets", "create"),
    ("holdfast-backups", "snapshotschedules", "list watch"),
    ("holdfast-backups", "snapshotschedules/status", "patch"),
    ("holdfast-ca", "certificatesigningrequests", "get list watch"),
    ("holdfast-ca", "certificatesigningrequests/approval", "update"),
    ("holdfast-ca", "certificatesigningrequests/status", "update"),
    ("holdfast-ca", "configmaps", "get update"),
    ("holdfast-ca", "configmaps", "get"),
    ("holdfast-ca", "secrets", "create"),
    ("holdfast-ca", "secrets", "get update"),
    ("holdfast-ca", "signers", "approve sign"),
    ("holdfast-ca", "snapshotmetadataservices", "create delete get patch"),
    ("holdfast-ca", "subjectaccessreviews", "create"),
    ("holdfast-ca-client", "certificatesigningrequests", "create get"),
    ("holdfast-ca-client", "configmaps", "get"),
    ("holdfast-controller", "configmaps", "get patch"),
    ("holdfast-controller", "csistoragecapacities", "create delete get list patch update watch"),
    ("holdfast-controller", "leases", "create get update"),
    ("holdfast-controller", "pods", "get"),
    ("holdfast-controller", "replicasets", "get"),
    ("holdfast-drain", "configmaps", "get patch"),
    ("holdfast-drain", "pods", "delete get"),
    ("holdfast-failover", "endpointslices", "list"),
    ("holdfast-failover", "events", "create"),
    ("holdfast-failover", "nodes", "get list patch watch"),
    ("holdfast-failover", "persistentvolumeclaims/status", "patch"),
    ("holdfast-failover", "persistentvolumes", "list patch watch"),
    ("holdfast-failover", "pods", "delete list watch"),
    ("holdfast-failover", "storageclasses", "patch"),
    ("holdfast-guard", "configmaps", "get patch"),
    ("holdfast-guard", "poddisruptionbudgets", "create list"),
    ("holdfast-guard", "pods", "create"),
    ("holdfast-guard", "podtemplates", "get"),
    ("holdfast-node", "certificatesigningrequests", "create get"),
    ("holdfast-node", "configmaps", "create"),
    ("holdfast-node", "configmaps", "get update"),
    ("holdfast-node", "configmaps", "get"),
    ("holdfast-node", "daemonsets", "get"),
    ("holdfast-observer", "backupschedules", "get list"),
    ("holdfast-observer", "backuptargets", "get list"),
    ("holdfast-observer", "certificatesigningrequests", "create get"),
    ("holdfast-observer", "clusterrolebindings", "list"),
    ("holdfast-observer", "clusters", "view"),
    ("holdfast-observer", "configmaps", "get"),
    ("holdfast-observer", "deployments", "get"),
    ("holdfast-observer", "leases", "get"),
    ("holdfast-observer", "nodes", "list"),
    ("holdfast-observer", "persistentvolumes", "list"),
    ("holdfast-observer", "snapshotschedules", "get list"),
    ("holdfast-observer", "storageclasses", "list"),
    ("holdfast-operator", "certificatesigningrequests", "create get"),
    ("holdfast-operator", "clusters", "operate view"),
    ("holdfast-operator", "persistentvolumeclaims", "create get patch"),
    ("holdfast-operator", "volumesnapshots", "create"),
    ("holdfast-provisioner", "csinodes", "get list watch"),
    ("holdfast-provisioner", "events", "create list patch"),
    ("holdfast-provisioner", "nodes", "get list watch"),
    ("holdfast-provisioner", "persistentvolumeclaims", "get list patch update watch"),
    ("holdfast-provisioner", "persistentvolumeclaims/status", "patch update"),
    ("holdfast-provisioner", "persistentvolumes", "create delete get list patch watch"),
    ("holdfast-provisioner", "storageclasses", "get list watch"),
    ("holdfast-provisioner", "volumeattributesclasses", "get list watch"),
    ("holdfast-relay", "pods", "get list"),
    ("holdfast-relay", "pods/exec", "create get"),
    ("holdfast-relay", "relays", "use"),
    ("holdfast-snapshotter", "snapshotmetadataservices", "get"),
    ("holdfast-snapshotter", "subjectaccessreviews", "create"),
    ("holdfast-snapshotter", "tokenreviews", "create"),
    ("holdfast-snapshotter", "volumegroupsnapshotclasses", "get list watch"),
    ("holdfast-snapshotter", "volumegroupsnapshotcontents", "get list patch update watch"),
    ("holdfast-snapshotter", "volumegroupsnapshotcontents/status", "patch update"),
    ("holdfast-snapshotter", "volumesnapshotclasses", "get list watch"),
    ("holdfast-snapshotter", "volumesnapshotcontents", "get list patch update watch"),
    ("holdfast-snapshotter", "volumesnapshotcontents/status", "patch update"),
    ("holdfast-snapshotter", "volumesnapshots", "get list update watch"),
    ("holdfast-viewer", "clusters", "view"),
    ("holdfast-web", "backuplistings", "list"),
    ("holdfast-web", "backuprestores", "list"),
    ("holdfast-web", "backupschedules", "list"),
    ("holdfast-web", "backuptargets", "list"),
    ("holdfast-web", "endpointslices", "list"),
    ("holdfast-web", "events", "create"),
    ("holdfast-web", "events", "list"),
    ("holdfast-web", "mutatingwebhookconfigurations", "get patch"),
    ("holdfast-web", "nodes", "get list watch"),
    ("holdfast-web", "persistentvolumeclaims", "list"),
    ("holdfast-web", "persistentvolumes", "list watch"),
    ("holdfast-web", "pods", "list watch"),
    ("holdfast-web", "storageclasses", "list"),
    ("holdfast-web", "subjectaccessreviews", "create"),
    ("holdfast-web", "tokenreviews", "create"),
    ("holdfast-web", "volumegroupsnapshotcontents", "list"),
];

fn texts(value: &Value) -> Vec<String> {
    value.as_array().unwrap().iter().map(|text| text.as_str().unwrap().to_owned()).collect()
}

#[test]
fn rbac_permissions_are_exactly_those_listed() {
    let mut permissions = BTreeSet::new();
    for document in documents() {
        if !["Role", "ClusterRole"].contains(&kind(&document)) {
            continue;
        }
        let name = document["metadata"]["name"].as_str().unwrap().to_owned();
        for rule in document["rules"].as_array().unwrap() {
            let mut verbs = texts(&rule["verbs"]);
            verbs.sort();
            for resource in texts(&rule["resources"]) {
                permissions.insert((name.clone(), resource, verbs.join(" ")));
            }
        }
    }
    let owned = |(name, resource, verbs): &(&str, &str, &str)| {
        (name.to_string(), resource.to_string(), verbs.to_string())
    };
    assert_eq!(permissions, PERMISSIONS.iter().map(owned).collect());
}

fn pods() -> Vec<(String, PodSpec)> {
    let with_pods =
        documents().into_iter().filter(|d| ["DaemonSet", "Deployment"].contains(&kind(d)));
    with_pods
        .map(|document| {
            let name = document["metadata"]["name"].as_str().unwrap().to_owned();
            (name, serde_json::from_value(document["spec"]["template"]["spec"].clone()).unwrap())
        })
        .collect()
}

#[test]
fn containers_have_least_privilege() {
    // These need devices, FUSE, loop devices, or mounts that other pods see.
    let privileged = BTreeSet::from(["fd-store", "join", "replicator", "csi-node"]);
    for (pod, spec) in pods() {
        let all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
        for container in all {
            let security = container.security_context.as_ref().unwrap();
            let what = format!("{pod}: {}", container.name);
            assert_eq!(security.read_only_root_filesystem, Some(true), "{what}");
            assert!(container.resources.as_ref().unwrap().requests.is_some(), "{what}");
            if privileged.contains(container.name.as_str()) {
                continue;
            }
            assert_eq!(security.privileged, None, "{what}");
            assert_eq!(security.allow_privilege_escalation, Some(false), "{what}");
            let dropped = security.capabilities.as_ref().unwrap().drop.clone();
            assert_eq!(dropped, Some(vec!["ALL".to_owned()]), "{what}");
        }
        if DEPLOYMENTS.contains(&pod.as_str()) {
            let security = spec.security_context.unwrap();
            assert_eq!(security.run_as_non_root, Some(true));
            assert_eq!(security.seccomp_profile.unwrap().type_, "RuntimeDefault");
        } else {
            let tolerations = spec.tolerations.unwrap();
            assert!(
                tolerations
                    .iter()
                    .any(|t| t.operator.as_deref() == Some("Exists") && t.key.is_none())
            );
        }
        // The only mounted Secrets are the certificates of the controller's servers.
        for secret in spec.volumes.into_iter().flatten().filter_map(|volume| volume.secret) {
            let mounted = (pod.as_str(), secret.secret_name.as_deref().unwrap(), secret.optional);
            let expected = [
                ("holdfast-web", "holdfast-web", Some(true)),
                ("holdfast-controller", "holdfast-snapshot-metadata-tls", None),
            ];
            assert!(expected.contains(&mounted), "{mounted:?}");
        }
    }
}

#[test]
fn every_host_privilege_has_a_comment() {
    let text = generate("").unwrap();
    let wide = ["privileged: true", "hostPID:", "hostNetwork:", "hostIPC:", "spc_t"];
    for (above, line) in text.lines().zip(text.lines().skip(1)) {
        let needs_reason = wide.iter().any(|right| line.contains(right));
        assert!(!needs_reason || above.trim_start().starts_with('#'), "{line}");
    }
}

#[test]
fn rendering_depends_on_nothing_but_the_values() {
    assert_eq!(documents(), documents());
    let templates = concat!(env!("CARGO_MANIFEST_DIR"), "/chart/templates");
    for entry in std::fs::read_dir(templates).unwrap() {
        let path = entry.unwrap().path();
        let text = std::fs::read_to_string(&path).unwrap();
        for function in ["lookup ", ".Capabilities", ".Release.Is", ".Release.Revision"] {
            assert!(
                !text.contains(function) || path.ends_with("NOTES.txt"),
                "{function} in {path:?}"
            );
        }
    }
}

#[test]
fn every_object_has_the_app_label() {
    let mut names = BTreeMap::new();
    for document in documents() {
        let key = (kind(&document).to_owned(), document["metadata"]["name"].to_string());
        let label = &document["metadata"]["labels"]["app.kubernetes.io/name"];
        assert_eq!(label, "holdfast", "{key:?}");
        assert_eq!(names.insert(key.clone(), ()), None, "{key:?} is there twice");
    }
}

#[test]
fn optional_objects_depend_only_on_their_switches() {
    let sidecars = |documents: &[Value]| {
        let controller = deployment(documents, "holdfast-controller");
        let containers = controller["spec"]["template"]["spec"]["containers"].as_array().unwrap();
        containers.iter().filter(|c| c["name"] == "snapshotter").count()
    };
    let count = |documents: &[Value], api: &str| {
        documents.iter().filter(|d| d["apiVersion"] == api || kind(d) == api).count()
    };
    let permissions = |documents: &[Value]| {
        let text = serde_json::to_string(documents).unwrap();
        text.matches("volumesnapshotcontents").count()
    };
    // Features, then the number of snapshotter sidecars, VolumeSnapshotClasses, RBAC and policy rules for
    // snapshot contents, and VolumeAttributesClasses.
    let rows: [(&str, [usize; 4]); 3] = [
        ("--api-versions snapshot.storage.k8s.io/v1", [0, 0, 0, 0]),
        ("--set snapshots.enabled=true", [1, 1, 3, 0]),
        ("--set volumeAttributesClasses.enabled=true", [0, 0, 0, 5]),
    ];
    for (features, expected) in rows {
        let all = documents_with(features);
        let found = [
            sidecars(&all),
            count(&all, "snapshot.storage.k8s.io/v1"),
            permissions(&all),
            count(&all, "VolumeAttributesClass"),
        ];
        assert_eq!(found, expected, "{features:?}");
    }
}

#[test]
fn storage_profile_belongs_to_a_migratable_class() {
    let all =
        documents_with("--set virtualMachines.enabled=true,virtualMachines.storageProfile=true");
    let class = all.iter().find(|document| document["parameters"]["migratable"] == "true").unwrap();
    let profile = all.iter().find(|document| kind(document) == "StorageProfile").unwrap();
    assert_eq!(profile["metadata"]["name"], class["metadata"]["name"]);
    assert_eq!(profile["spec"]["cloneStrategy"], "csi-clone");
}

#[test]
fn monitoring_objects_contain_the_tested_rules_and_dashboard() {
    let without = documents_with("");
    let mut added = documents_with("--set monitoring.enabled=true");
    added.retain(|document| !without.contains(document));
    let [dashboard, monitor, rules] = &added[..] else { panic!("{added:?}") };
    let alerts: Value = serde_saphyr::from_str(include_str!("../chart/files/alerts.yaml")).unwrap();
    assert_eq!(rules["spec"], alerts);
    assert_eq!(dashboard["data"]["holdfast.json"], include_str!("../chart/files/dashboard.json"));

    let pod = &deployment(&without, "holdfast-web")["spec"]["template"];
    assert_eq!(monitor["spec"]["selector"]["matchLabels"], pod["metadata"]["labels"]);
    let ports = pod["spec"]["containers"][0]["ports"].as_array().unwrap();
    assert!(ports.iter().any(|p| p["name"] == monitor["spec"]["podMetricsEndpoints"][0]["port"]));
}

#[test]
fn values_replace_their_defaults_everywhere() {
    for (arguments, new, old) in [
        ("--namespace elsewhere", "namespace: elsewhere", "holdfast-system"),
        ("--set-string image.repository=r:5000/h,image.tag=2", "r:5000/h:2", "localhost/holdfast"),
        ("--set directory=/srv/h/", "/srv/h/control.sock", "/var/lib/holdfast"),
        ("--set kubeletDirectory=/data/k", "--kubelet-dir, /data/k,", "/var/lib/kubelet"),
        ("--set pools.default[0].device=/dev/sdb", r#"[{"device":"/dev/sdb"}]"#, r#""size":"#),
        ("--set replicator.bufferMiB=32", "--buffer-mib=32", "--buffer-mib=96"),
        ("--set resources.replicator.requests.cpu=2", r#""cpu":2"#, "500m"),
        ("--set controller.priorityClassName=own", "priorityClassName: own", "kind: PriorityClass"),
        ("--set networkPolicies.enabled=false", "kind: Service", "kind: NetworkPolicy"),
        ("--set defaultClass=none", "--default-class=none", "--default-class=auto"),
        ("--set web.host=h.example,web.parentRefs[0].name=g", "kind: HTTPRoute", "kind: Ingress"),
    ] {
        let text = generate(arguments).unwrap();
        assert!(text.contains(new) && !text.contains(old), "{arguments}");
    }
}

#[test]
fn pod_settings_reach_every_pod() {
    let documents = documents_with(
        "--set imagePullSecrets[0].name=s,nodeSelector.a=b,podLabels.a=b,podAnnotations.a=b \
         --set node.tolerations[0].key=t,controller.tolerations[0].key=t",
    );
    let pods: Vec<_> =
        documents.iter().filter_map(|document| document.pointer("/spec/template")).collect();
    assert_eq!(pods.len(), 5);
    for pod in pods {
        for (pointer, expected) in [
            ("/spec/imagePullSecrets/0/name", "s"),
            ("/spec/nodeSelector/a", "b"),
            ("/spec/tolerations/0/key", "t"),
            ("/metadata/labels/a", "b"),
            ("/metadata/annotations/a", "b"),
        ] {
            assert_eq!(pod.pointer(pointer).unwrap(), expected, "{pointer}");
        }
    }
}

#[test]
fn typos_and_invalid_values_are_refused_by_name() {
    for (value, named) in [
        (r#"kubeletDir="/a""#, "kubeletDir"),
        (r#"image.tga="1""#, "tga"),
        (r#"image.repository="holdfast:1""#, "repository"),
        ("snapshots.enable=true", "enable"),
        ("snapshots.metadata=true", "snapshots.enabled"),
        ("resources.replicatr={}", "replicatr"),
        ("resources.replicator.limit={}", "limit"),
        ("networkPolicies=null", "--reset-then-reuse-values"),
        ("initialVoters=2", "initialVoters"),
        ("timeoutSeconds.link=5", "link < node"),
        (r#"directory="relative""#, "directory"),
        (r#"storageNetwork="eth1""#, "storageNetwork"),
        (r#"storageNetwork="10.0.0.0/33""#, "such as 10.20.0.0/24"),
        (r#"pools.default=[{"file":"pool","size":"1Mi"}]"#, "64Mi or more"),
        ("pools.default=[]", "no node has a pool"),
        (r#"pools.default=[{"file":"pool"}]"#, "size"),
        (r#"pools.nodes.a=[{"device":"/dev/a","size":"1Gi"}]"#, "size"),
        (r#"pools.nodes.a=[{"file":"../pool","size":"1Gi"}]"#, "outside directory"),
        (r#"pools.nodes.a=[{"device":"/dev/a"},{"device":"/dev/a"}]"#, "/dev/a is named twice"),
    ] {
        let error = generate(&format!("--set-json {value}")).map(drop).unwrap_err();
        assert!(error.contains(named), "{value}: {error}");
    }
}

#[test]
fn values_in_the_guides_are_accepted() {
    let pages: String = tidy::files(&[".md"]).into_iter().map(|(_, text)| text).collect();
    let blocks = pages.split("```yaml\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let blocks: Vec<_> =
        blocks.filter(|block| block.trim_start().starts_with("# values.yaml")).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let values: Value = serde_saphyr::from_str(block).unwrap();
        generate(&format!("--set-json {values}")).unwrap();
    }
}

/// Permission to modify any webhook would allow reading and modifying every object.
#[test]
fn controller_may_modify_only_its_own_webhook() {
    for document in documents() {
        for rule in document["rules"].as_array().into_iter().flatten() {
            if texts(&rule["resources"]).contains(&"mutatingwebhookconfigurations".to_owned()) {
                assert_eq!(texts(&rule["resourceNames"]), ["holdfast-placement"]);
            }
        }
    }
    let all = documents();
    let webhook = all.iter().find(|d| kind(d) == "MutatingWebhookConfiguration").unwrap();
    assert_eq!(webhook["metadata"]["name"], "holdfast-placement");
    let [placement, drain, guard] = &webhook["webhooks"].as_array().unwrap()[..] else { panic!() };
    assert_eq!(placement["failurePolicy"], "Ignore");
    assert_eq!(placement["timeoutSeconds"], 1);
    assert_eq!(drain["failurePolicy"], "Ignore");
    // The only webhook that can fail a request sees nothing but Holdfast's guard pods.
    assert_eq!(guard["objectSelector"]["matchLabels"]["app.kubernetes.io/component"], "guard");
    assert!(guard["namespaceSelector"].to_string().contains("holdfast-system"));
}

#[test]
fn only_holdfast_web_listens_by_default_and_it_has_a_memory_limit() {
    let documents = documents_with("");
    for name in DEPLOYMENTS {
        let pod = &deployment(&documents, name)["spec"]["template"]["spec"];
        assert_eq!(pod["serviceAccountName"], name);
        for container in pod["containers"].as_array().unwrap() {
            let listens = container["ports"].is_array();
            assert_eq!(listens, name == "holdfast-web");
            assert!(!listens || container["resources"]["limits"]["memory"].is_string());
        }
    }
}

/// Talos spares a pod only if each of its containers has a limit.
#[test]
fn every_container_has_a_memory_limit_and_reserves_less() {
    for (name, spec) in pods() {
        for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
            let resources = serde_json::to_value(&container.resources).unwrap();
            assert!(resources["limits"]["memory"].is_string(), "{name} {}", container.name);
            assert!(resources["requests"]["memory"].is_string(), "{name} {}", container.name);
        }
    }
}

#[test]
fn memory_limit_of_the_replicator_follows_the_largest_node() {
    for (value, request, limit) in [
        ("replicator.bufferMiB=96", "256Mi", "5Gi"),
        ("replicator.bufferMiB=4096", "256Mi", "21Gi"),
        (
            r#"pools.default=[{"file":"a","size":"10Ti"},{"loop":"b","size":"10.5T"}]"#,
            "256Mi",
            "10Gi",
        ),
        (r#"pools.nodes={"a":[{"device":"/dev/a"}],"b":[]}"#, "256Mi", "20Gi"),
        (r#"resources.replicator.requests.memory="7.5Gi""#, "7.5Gi", "12Gi"),
        ("resources.replicator.requests=null", "0", "5Gi"),
        (r#"resources.replicator.limits.memory="1Gi""#, "256Mi", "1Gi"),
    ] {
        let all = documents_with(&format!("--set-json {value}"));
        let node = all.iter().rfind(|document| kind(document) == "DaemonSet").unwrap();
        let resources = &node["spec"]["template"]["spec"]["containers"][0]["resources"];
        assert_eq!(resources["requests"]["memory"], request, "{value}");
        assert_eq!(resources["limits"]["memory"], limit, "{value}");
    }
}

#[test]
fn openshift_admits_every_account_and_only_the_nodes_are_privileged() {
    let all = documents_with("--set securityContextConstraints=true");
    let constraints: Vec<_> =
        all.iter().filter(|document| kind(document) == "SecurityContextConstraints").collect();
    for document in &all {
        let pod = document.pointer("/spec/template/spec").or(document.pointer("/template/spec"));
        let Some(pod) = pod else { continue };
        let account = pod["serviceAccountName"].as_str().unwrap_or("default");
        let user = format!("system:serviceaccount:holdfast-system:{account}");
        let own = constraints.iter().find(|own| texts(&own["users"]).contains(&user)).unwrap();
        assert_eq!(own["allowPrivilegedContainer"], kind(document) == "DaemonSet", "{user}");
        for volume in pod["volumes"].as_array().into_iter().flatten() {
            let mut sources = volume.as_object().unwrap().keys().filter(|key| *key != "name");
            assert!(sources.all(|source| texts(&own["volumes"]).contains(source)), "{volume}");
        }
    }
}

#[test]
fn every_policy_is_enforced_unless_it_is_named_as_audit_only() {
    let documents = documents_with("--set admissionPolicies.auditOnly={holdfast-guards}");
    for policy in documents.iter().filter(|object| kind(object) == "ValidatingAdmissionPolicy") {
        let name = &policy["metadata"]["name"];
        let binding =
            documents.iter().find(|object| object["spec"]["policyName"] == *name).unwrap();
        let expected = if name == "holdfast-guards" { "Audit" } else { "Deny" };
        assert_eq!(texts(&binding["spec"]["validationActions"]), [expected], "{name}");
    }
}

#[test]
fn anti_affinity_of_the_controllers_does_not_apply_to_the_other_deployments() {
    let documents = documents_with("--set-json controller.affinity.podAntiAffinity={}");
    for name in DEPLOYMENTS {
        let affinity = &deployment(&documents, name)["spec"]["template"]["spec"]["affinity"];
        assert_eq!(affinity["podAntiAffinity"].is_object(), name == "holdfast-controller");
    }
}

#[test]
fn drain_protection_can_be_switched_off() {
    let text = generate("--set drainProtection.enabled=false").unwrap();
    assert!(!text.contains("holdfast-guard") && !text.contains("drain-protection"));
}

/// `kubectl apply` deletes no guard, but it removes a port.
#[test]
fn port_of_the_guards_exists_only_with_drain_protection() {
    for (enabled, expected) in [(true, vec![443, 7430]), (false, vec![443])] {
        let all = documents_with(&format!("--set drainProtection.enabled={enabled}"));
        let mut services = all.iter().filter(|document| kind(document) == "Service");
        let service =
            services.find(|service| service["metadata"]["name"] == "holdfast-placement").unwrap();
        let ports = service["spec"]["ports"].as_array().unwrap();
        let numbers: Vec<_> = ports.iter().map(|port| port["port"].as_u64().unwrap()).collect();
        assert_eq!(numbers, expected);
    }
}

/// `kubectl drain` refuses to evict a pod with an emptyDir unless given an extra flag. It skips
/// DaemonSet pods, so only the Deployments matter.
#[test]
fn deployments_have_no_empty_dir() {
    for (name, spec) in pods().into_iter().filter(|(name, _)| DEPLOYMENTS.contains(&name.as_str()))
    {
        let volumes = spec.volumes.unwrap_or_default();
        assert!(volumes.iter().all(|volume| volume.empty_dir.is_none()), "{name}");
    }
}

#[test]
fn plain_http_stays_on_loopback() {
    let text = generate("").unwrap();
    for line in text.lines().filter(|line| line.contains("httpGet") || line.contains("--http-")) {
        assert!(line.contains("127.0.0.1"), "{line}");
    }
    assert!(text.contains("--metrics-scheme=https"));
}

/// An IPv6 address followed by a port needs brackets, and `$(HOST_IP)` does not add them.
#[test]
fn addresses_work_with_ipv6() {
    let text = generate("").unwrap();
    assert!(text.contains("$(HOST_IP)") && !text.contains("$(HOST_IP):"));
    assert!(!text.contains("0.0.0.0"));
}

#[test]
fn checked_in_manifest_matches_the_chart() {
    let file = include_str!("../holdfast.yaml");
    let rendered = generate("").unwrap();
    assert!(
        file == rendered,
        "regenerate it: deploy/kubernetes/generate > deploy/kubernetes/holdfast.yaml"
    );
}
