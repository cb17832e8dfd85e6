//! PostgreSQL as users run it: a StatefulSet with a volume claim template.

use crate::fixture::{Fixture, Namespace};
use crate::stateful_set::StatefulSet;
use anyhow::{Context as _, Result};

/// The Service with a cluster IP, which leads to the pods that are ready.
pub const SERVICE: &str = "postgres";

/// The StatefulSet `pg` of one namespace.
#[derive(Debug)]
pub struct Postgres<'a> {
    cluster: &'a Fixture,
    namespace: &'a str,
    set: StatefulSet<'a>,
}

impl<'a> core::ops::Deref for Postgres<'a> {
    type Target = StatefulSet<'a>;

    fn deref(&self) -> &StatefulSet<'a> {
        &self.set
    }
}

/// The StatefulSet to create. The default is one pod on any node, with `holdfast-replicated`.
#[derive(Clone, Debug)]
pub struct Spec {
    /// Number of pods.
    pub replicas: u32,
    /// Name of the StorageClass.
    pub class: &'static str,
    /// The preferred node for the pods.
    pub node: Option<String>,
}

impl Default for Spec {
    fn default() -> Self {
        Self { replicas: 1, class: "holdfast-replicated", node: None }
    }
}

fn objects(image: &str, spec: &Spec) -> String {
    let Spec { replicas, class, node } = spec;
    // The affinity is only preferred, because the pod must be able to move.
    let affinity = node.as_ref().map_or("{}".to_owned(), |node| {
        format!(
            "{{nodeAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 100, preference: \
             {{matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}}}]}}}}"
        )
    });
    format!(
        r#"
apiVersion: v1
kind: Service
metadata: {{name: pg}}
spec: {{clusterIP: None, publishNotReadyAddresses: true, selector: {{app: pg}}, ports: [{{port: 5432}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: {SERVICE}}}
spec: {{selector: {{app: pg}}, ports: [{{port: 5432}}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: pg}}
spec:
  serviceName: pg
  replicas: {replicas}
  podManagementPolicy: Parallel
  selector: {{matchLabels: {{app: pg}}}}
  template:
    metadata: {{labels: {{app: pg}}}}
    spec:
      terminationGracePeriodSeconds: 10
      affinity: {affinity}
      securityContext: {{runAsUser: 999, runAsGroup: 999, fsGroup: 999, fsGroupChangePolicy: OnRootMismatch}}
      containers:
      - name: pg
        image: {image}
        imagePullPolicy: IfNotPresent
        command: [/usr/bin/pg-start]
        env: [{{name: PGDATA, value: /data/pg}}]
        readinessProbe: {{exec: {{command: [pg_isready, -U, postgres]}}, periodSeconds: 1, timeoutSeconds: 10}}
        volumeMounts: [{{name: data, mountPath: /data}}, {{name: run, mountPath: /run/postgresql}}]
      volumes: [{{name: run, emptyDir: {{}}}}]
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec:
      storageClassName: {class}
      accessModes: [ReadWriteOnce]
      resources: {{requests: {{storage: 1Gi}}}}
"#
    )
}

impl<'a> Postgres<'a> {
    /// Applies the StatefulSet and waits until all of its pods are ready.
    ///
    /// # Errors
    /// As [`StatefulSet::start`].
    pub fn start(cluster: &'a Fixture, namespace: &'a Namespace, spec: &Spec) -> Result<Self> {
        let set = StatefulSet::start(
            cluster,
            namespace,
            "pg",
            &objects(&cluster.postgres, spec),
            spec.replicas,
        )?;
        Ok(Self { cluster, namespace: &namespace.name, set })
    }

    /// Returns when the pod's server started and when it began to accept connections, from its log,
    /// in seconds since 1970.
    ///
    /// # Errors
    /// If kubectl fails, or the log lacks one of the two messages.
    pub fn recovery(&self, ordinal: u32) -> Result<(f64, f64)> {
        let log = self.log(ordinal)?;
        let at = |text: &str| {
            let line = log.lines().find(|line| line.contains(text))?;
            seconds(line.split(' ').next()?)
        };
        let began = at("starting PostgreSQL").context("no startup message")?;
        Ok((began, at("ready to accept connections").context("no readiness message")?))
    }

    /// The log of the pod's server, with a timestamp before each line.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn log(&self, ordinal: u32) -> Result<String> {
        self.cluster.kubectl(&[
            "logs",
            "-n",
            self.namespace,
            &format!("pg-{ordinal}"),
            "--timestamps",
        ])
    }

    /// Runs an SQL statement in the pod and returns its result.
    ///
    /// # Errors
    /// If kubectl or psql fails.
    pub fn sql(&self, ordinal: u32, statement: &str) -> Result<String> {
        let psql = ["psql", "-U", "postgres", "-qtAX", "-v", "ON_ERROR_STOP=1", "-c", statement];
        self.exec(ordinal, &psql)
    }
}

/// Converts an RFC 3339 UTC timestamp from the last 23 hours to seconds since 1970.
fn seconds(text: &str) -> Option<f64> {
    let (_, time) = text.split_once('T')?;
    let mut parts = time.trim_end_matches('Z').split(':');
    let hours: f64 = parts.next()?.parse().ok()?;
    let minutes: f64 = parts.next()?.parse().ok()?;
    let seconds: f64 = parts.next()?.parse().ok()?;
    let now = crate::fixture::now();
    let at = now - now % 86_400.0 + hours * 3600.0 + minutes * 60.0 + seconds;
    Some(if at > now + 3600.0 { at - 86_400.0 } else { at })
}
