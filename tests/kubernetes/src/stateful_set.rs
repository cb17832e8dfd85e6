//! A StatefulSet with claims of its own, as users run databases.

use crate::bed::{Bed, Namespace};
use crate::poll;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use std::time::Duration;

/// How long a pod may take to be ready, or to answer.
const READY: Duration = Duration::from_secs(120);

/// A StatefulSet of one namespace whose pods have the label `app` with its name, and a claim template `data`.
#[derive(Clone, Copy, Debug)]
pub struct StatefulSet<'a> {
    bed: &'a Bed,
    namespace: &'a str,
    name: &'static str,
}

impl<'a> StatefulSet<'a> {
    /// Applies its objects and waits until its `replicas` pods are ready.
    ///
    /// # Errors
    /// kubectl's; pods that do not become ready, with what the cluster says of them.
    pub fn start(
        bed: &'a Bed,
        namespace: &'a Namespace,
        name: &'static str,
        objects: &str,
        replicas: u32,
    ) -> Result<Self> {
        namespace.apply(objects)?;
        let set = Self { bed, namespace: &namespace.name, name };
        for ordinal in 0..replicas {
            set.ready(ordinal)?;
        }
        Ok(set)
    }

    /// Waits until a pod is ready, and returns it.
    ///
    /// # Errors
    /// With what the cluster says of it, if it does not become ready in time.
    pub fn ready(&self, ordinal: u32) -> Result<Value> {
        let name = self.pod_name(ordinal);
        let found = poll(READY, || {
            let wait =
                ["wait", "pod", &name, "--for=condition=Ready", "--timeout=5s", "-o", "json"];
            let pod = self.bed.kubectl(&[&wait[..], &["-n", self.namespace]].concat()).ok()?;
            let pod: Value = serde_json::from_str(&pod).ok()?;
            pod["metadata"]["deletionTimestamp"].is_null().then_some(pod)
        });
        found.with_context(|| format!("{name} did not become ready: {}", self.told_of(ordinal)))
    }

    /// Waits until a pod is another one than that with `uid`, and ready.
    ///
    /// # Errors
    /// If it is not replaced in time; as [`Self::ready`].
    pub fn replaced(&self, ordinal: u32, uid: &Value) -> Result<Value> {
        let found = poll(READY, || {
            let pod = self.pod(ordinal).ok()?;
            (pod["metadata"]["uid"] != *uid).then_some(())
        });
        found.context("the pod is not replaced")?;
        self.ready(ordinal)
    }

    /// Drains the node of a pod, waits until the pod is ready on another one, and uncordons it.
    ///
    /// # Errors
    /// kubectl's; a pod that does not move.
    pub fn drain(&self, ordinal: u32) -> Result<()> {
        let mut cordons = self.bed.cordons();
        let (node, before) = (self.node(ordinal)?, self.pod(ordinal)?);
        cordons.add(&node)?;
        // A drain knows no namespaces, and the pods of other scenarios are to stay.
        let label = format!("drained={}", self.namespace);
        self.bed.kubectl(&[
            "label",
            "pod",
            &self.pod_name(ordinal),
            "-n",
            self.namespace,
            &label,
        ])?;
        let drain =
            ["drain", &node, "--delete-emptydir-data", "--timeout=120s", "--pod-selector", &label];
        self.bed.kubectl(&drain)?;
        let after = self.replaced(ordinal, &before["metadata"]["uid"])?;
        ensure!(after["spec"]["nodeName"] != node.as_str(), "it is on {node} again");
        Ok(())
    }

    /// Changes the number of pods, and waits until there are so many and all are ready.
    ///
    /// # Errors
    /// kubectl's; pods that do not come or go in time.
    pub fn scale(&self, replicas: u32) -> Result<()> {
        let count = format!("--replicas={replicas}");
        self.bed.kubectl(&["scale", "statefulset", self.name, "-n", self.namespace, &count])?;
        for ordinal in 0..replicas {
            self.ready(ordinal)?;
        }
        let gone = poll(READY, || {
            let label = format!("app={}", self.name);
            let pods = self.bed.get(&["pods", "-n", self.namespace, "-l", &label]).ok()?;
            (pods["items"].as_array()?.len() == replicas as usize).then_some(())
        });
        gone.context("pods that were to go are still there")
    }

    /// A pod as it is now.
    ///
    /// # Errors
    /// kubectl's.
    pub fn pod(&self, ordinal: u32) -> Result<Value> {
        self.bed.get(&["pod", &self.pod_name(ordinal), "-n", self.namespace])
    }

    /// The node of a pod.
    ///
    /// # Errors
    /// kubectl's; a pod without a node.
    pub fn node(&self, ordinal: u32) -> Result<String> {
        let pod = self.pod(ordinal)?;
        Ok(pod["spec"]["nodeName"].as_str().context("the pod has no node")?.to_owned())
    }

    /// The id of a pod's volume, as the driver knows it.
    ///
    /// # Errors
    /// kubectl's; a claim without a volume.
    pub fn volume(&self, ordinal: u32) -> Result<String> {
        self.bed.volume(self.namespace, &format!("data-{}", self.pod_name(ordinal)))
    }

    /// What a program prints, run in the pod.
    ///
    /// # Errors
    /// kubectl's and the program's.
    pub fn exec(&self, ordinal: u32, program: &[&str]) -> Result<String> {
        let pod = self.pod_name(ordinal);
        let mut arguments = vec!["exec", "-n", self.namespace, &pod, "--"];
        arguments.extend_from_slice(program);
        Ok(self.bed.kubectl(&arguments)?.trim().to_owned())
    }

    /// As [`Self::exec`], again and again until the program succeeds.
    ///
    /// # Errors
    /// The last one, with what the cluster says of the pod, if it does not in time.
    pub fn answer(&self, ordinal: u32, program: &[&str]) -> Result<String> {
        let answer = poll(READY, || self.exec(ordinal, program).ok());
        answer.map_or_else(|| self.exec(ordinal, program), Ok).with_context(|| {
            format!("{} does not answer: {}", self.pod_name(ordinal), self.told_of(ordinal))
        })
    }

    /// The description of a pod, and the end of its log.
    fn told_of(&self, ordinal: u32) -> String {
        let name = self.pod_name(ordinal);
        let told = |words: &[&str]| self.bed.told(self.namespace, words);
        [told(&["describe", "pod", &name]), told(&["logs", "--tail=20", &name])].join("\n")
    }

    fn pod_name(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.name)
    }
}
