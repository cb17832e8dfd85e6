//! Adds up what a run will create, and compares that with the namespace's ResourceQuotas.

use crate::provisioning::thousandths;
use crate::terminal::output::size;
use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{Pod, ResourceQuota};
use resources::meta;
use std::collections::BTreeMap;

/// The scopes that include the pods of a run.
const OWN_SCOPES: [&str; 2] = ["NotTerminating", "NotBestEffort"];

/// What a run needs, in thousandths, under each name by which a quota can limit it.
#[derive(Debug, Default)]
pub struct Demand(BTreeMap<String, u128>);

impl Demand {
    /// One Job, and a claim and a pod for each of `classes`. `pod` has the defaults of the namespace.
    pub fn new(classes: &[&str], claim_bytes: u64, pod: &Pod) -> Self {
        let mut demand = Self::default();
        demand.add("count/jobs.batch", 1000);
        for class in classes {
            for counted in ["pods", "count/pods", "count/persistentvolumeclaims"] {
                demand.add(counted, 1000);
            }
            for prefix in [String::new(), format!("{class}.storageclass.storage.k8s.io/")] {
                demand.add(&format!("{prefix}persistentvolumeclaims"), 1000);
                demand.add(&format!("{prefix}requests.storage"), u128::from(claim_bytes) * 1000);
            }
            demand.add_containers(pod);
        }
        demand
    }

    fn add_containers(&mut self, pod: &Pod) {
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        for resources in containers.filter_map(|container| container.resources.as_ref()) {
            for (name, amount) in resources.requests.iter().flatten() {
                self.add(name, thousandths(amount));
                self.add(&format!("requests.{name}"), thousandths(amount));
            }
            for (name, amount) in resources.limits.iter().flatten() {
                self.add(&format!("limits.{name}"), thousandths(amount));
            }
        }
    }

    fn add(&mut self, name: &str, amount: u128) {
        *self.0.entry(name.to_owned()).or_default() += amount;
    }

    /// Fails with every limit of `quota` that the run would exceed.
    pub fn check(&self, quota: &ResourceQuota) -> Result<()> {
        let Some(spec) = &quota.spec else { return Ok(()) };
        let applies =
            spec.scopes.iter().flatten().all(|scope| OWN_SCOPES.contains(&scope.as_str()));
        if !applies || spec.scope_selector.is_some() {
            return Ok(());
        }
        let used = quota.status.as_ref().and_then(|status| status.used.as_ref());
        let mut exceeded = Vec::new();
        for (name, hard) in spec.hard.iter().flatten() {
            let Some(&needed) = self.0.get(name) else { continue };
            let taken = used.and_then(|used| used.get(name)).map_or(0, thousandths);
            let left = thousandths(hard).saturating_sub(taken);
            if needed > left {
                let needed = amount(name, needed);
                exceeded.push(format!("{needed} of {name}, but {} is left", amount(name, left)));
            }
        }
        if !exceeded.is_empty() {
            bail!(
                "ResourceQuota {} is too small: the run needs {}. Raise the quota, or pass another \
                 --namespace, fewer classes or a lower --memory",
                meta::full_name(quota),
                exceeded.join("; ")
            );
        }
        Ok(())
    }
}

fn amount(name: &str, thousandths: u128) -> String {
    if name.ends_with("storage") || name.ends_with("memory") {
        size((thousandths / 1000) as u64)
    } else {
        (thousandths as f64 / 1e3).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::decode;
    use serde_json::{Value, json};

    fn refusal(spec: Value, used: Value) -> Option<String> {
        let resources = json!({ "requests": { "cpu": "100m" }, "limits": { "memory": "256Mi" } });
        let pod =
            decode(json!({ "spec": { "containers": [{ "name": "c", "resources": resources }] } }));
        let quota = decode(json!({ "spec": spec, "status": { "used": used } }));
        let checked = Demand::new(&["a", "b", "a"], 2 << 30, &pod).check(&quota);
        checked.err().map(|error| error.to_string())
    }

    #[test]
    fn quota_that_just_fits_is_accepted_and_any_less_is_refused() {
        for (name, used, fits, too_small, expected) in [
            (
                "requests.storage",
                "1Gi",
                "7Gi",
                "6Gi",
                "6 GiB of requests.storage, but 5 GiB is left",
            ),
            ("a.storageclass.storage.k8s.io/requests.storage", "0", "4Gi", "4G", "4 GiB of a."),
            ("b.storageclass.storage.k8s.io/persistentvolumeclaims", "0", "1", "0", "1 of b."),
            ("persistentvolumeclaims", "2", "5", "4", "3 of persistentvolumeclaims, but 2 is"),
            ("cpu", "700m", "1", "999m", "0.3 of cpu, but 0.299 is left"),
            ("limits.memory", "0", "768Mi", "767Mi", "768 MiB of limits.memory"),
            ("count/jobs.batch", "3", "4", "2", "1 of count/jobs.batch, but 0 is left"),
        ] {
            assert_eq!(refusal(json!({ "hard": { name: fits } }), json!({ name: used })), None);
            let message = refusal(json!({ "hard": { name: too_small } }), json!({ name: used }));
            assert!(message.as_ref().is_some_and(|text| text.contains(expected)), "{message:?}");
        }
    }

    #[test]
    fn quotas_for_other_objects_are_ignored() {
        for spec in [
            json!({ "hard": { "c.storageclass.storage.k8s.io/requests.storage": "0", "secrets": "0" } }),
            json!({ "hard": { "pods": "0" }, "scopes": ["BestEffort"] }),
        ] {
            assert_eq!(refusal(spec, json!({})), None);
        }
    }
}
