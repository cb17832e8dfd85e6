//! A StatefulSet with one claim per pod, which is how users run databases.

use crate::fixture::{Fixture, Namespace};
use crate::{KUBECTL_TIMEOUT, TIMEOUT, poll};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// A StatefulSet of one namespace whose pods have the label `app` with its name, and a claim template `data`.
#[derive(Clone, Copy, Debug)]
pub struct StatefulSet<'a> {
    cluster: &'a Fixture,
    namespace: &'a str,
    name: &'static str,
}

impl<'a> StatefulSet<'a> {
    /// Applies its objects and waits until its `replicas` pods are ready.
    ///
    /// # Errors
    /// If kubectl fails, or a pod does not become ready.
    pub fn start(
        cluster: &'a Fixture,
        namespace: &'a Namespace,
        name: &'static str,
        objects: &str,
        replicas: u32,
    ) -> Result<Self> {
        namespace.apply(objects)?;
        let set = Self { cluster, namespace: &namespace.name, name };
        for ordinal in 0..replicas {
            set.ready(ordinal)?;
        }
        Ok(set)
    }

    /// Waits until a pod is ready, and returns it.
    ///
    /// # Errors
    /// If it does not become ready. The message includes the pod's description and log.
    pub fn ready(&self, ordinal: u32) -> Result<Value> {
        let name = self.pod_name(ordinal);
        let found = poll(TIMEOUT, || {
            let wait =
                ["wait", "pod", &name, "--for=condition=Ready", "--timeout=5s", "-o", "json"];
            let pod = self.cluster.kubectl(&[&wait[..], &["-n", self.namespace]].concat()).ok()?;
            let pod: Value = serde_json::from_str(&pod).ok()?;
            pod["metadata"]["deletionTimestamp"].is_null().then_some(pod)
        });
        found.with_context(|| format!("{name} did not become ready: {}", self.diagnostics(ordinal)))
    }

    /// Waits until the pod with `uid` has been replaced and its replacement is ready.
    ///
    /// # Errors
    /// If it is not replaced in time; as [`Self::ready`].
    pub fn replaced(&self, ordinal: u32, uid: &Value) -> Result<Value> {
        let found = poll(TIMEOUT, || {
            let pod = self.pod(ordinal).ok()?;
            (pod["metadata"]["uid"] != *uid).then_some(())
        });
        found.context("the pod was not replaced")?;
        self.ready(ordinal)
    }

    /// Drains the node of a pod, waits until the pod is ready on another one, and uncordons it.
    ///
    /// # Errors
    /// If kubectl fails, or the pod does not move.
    pub fn drain(&self, ordinal: u32) -> Result<()> {
        let mut cordons = self.cluster.cordons();
        let node = self.node(ordinal)?;
        let before = self.pod(ordinal)?;
        cordons.add(&node)?;
        // A drain is not limited to a namespace. Select by label, to spare other scenarios' pods.
        let label = format!("drained={}", self.namespace);
        self.cluster.kubectl(&[
            "label",
            "pod",
            &self.pod_name(ordinal),
            "-n",
            self.namespace,
            &label,
        ])?;
        let drain =
            ["drain", &node, "--delete-emptydir-data", KUBECTL_TIMEOUT, "--pod-selector", &label];
        self.cluster.kubectl(&drain)?;
        let after = self.replaced(ordinal, &before["metadata"]["uid"])?;
        ensure!(after["spec"]["nodeName"] != node.as_str(), "the pod is on {node} again");
        Ok(())
    }

    /// Scales the StatefulSet, and waits until it has exactly `replicas` pods, all ready.
    ///
    /// # Errors
    /// If kubectl fails, or the pods do not appear or disappear.
    pub fn scale(&self, replicas: u32) -> Result<()> {
        let count = format!("--replicas={replicas}");
        self.cluster.kubectl(&["scale", "statefulset", self.name, "-n", self.namespace, &count])?;
        for ordinal in 0..replicas {
            self.ready(ordinal)?;
        }
        let gone = poll(TIMEOUT, || {
            let label = format!("app={}", self.name);
            let pods = self.cluster.get(&["pods", "-n", self.namespace, "-l", &label]).ok()?;
            (pods["items"].as_array()?.len() == replicas as usize).then_some(())
        });
        gone.context("surplus pods were not deleted")
    }

    /// Returns the current state of a pod.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn pod(&self, ordinal: u32) -> Result<Value> {
        self.cluster.get(&["pod", &self.pod_name(ordinal), "-n", self.namespace])
    }

    /// The node of a pod.
    ///
    /// # Errors
    /// If kubectl fails, or the pod is not scheduled.
    pub fn node(&self, ordinal: u32) -> Result<String> {
        let pod = self.pod(ordinal)?;
        Ok(pod["spec"]["nodeName"].as_str().context("the pod has no node")?.to_owned())
    }

    /// Returns the Holdfast volume id of a pod's claim.
    ///
    /// # Errors
    /// If kubectl fails, or the claim is not bound.
    pub fn volume(&self, ordinal: u32) -> Result<String> {
        self.cluster.volume(self.namespace, &format!("data-{}", self.pod_name(ordinal)))
    }

    /// Runs a program in the pod and returns its output.
    ///
    /// # Errors
    /// If kubectl or the program fails.
    pub fn exec(&self, ordinal: u32, program: &[&str]) -> Result<String> {
        let pod = self.pod_name(ordinal);
        let mut arguments = vec!["exec", "-n", self.namespace, &pod, "--"];
        arguments.extend_from_slice(program);
        Ok(self.cluster.kubectl(&arguments)?.trim().to_owned())
    }

    /// Like [`Self::exec`], but retries until the program succeeds.
    ///
    /// # Errors
    /// The last error after the timeout, with the pod's description and log.
    pub fn exec_with_retries(&self, ordinal: u32, program: &[&str]) -> Result<String> {
        let answer = poll(TIMEOUT, || self.exec(ordinal, program).ok());
        answer.map_or_else(|| self.exec(ordinal, program), Ok).with_context(|| {
            format!("{} does not respond: {}", self.pod_name(ordinal), self.diagnostics(ordinal))
        })
    }

    /// The description of a pod, and the end of its log.
    fn diagnostics(&self, ordinal: u32) -> String {
        let name = self.pod_name(ordinal);
        let run = |args: &[&str]| self.cluster.output_or_error(self.namespace, args);
        [run(&["describe", "pod", &name]), run(&["logs", "--tail=20", &name])].join("\n")
    }

    fn pod_name(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.name)
    }
}
