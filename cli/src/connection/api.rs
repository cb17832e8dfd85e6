//! Reads and writes typed Kubernetes objects through kubectl
//! (docs/internals/decisions/programs.md).
//!
//! Methods named `query…` are asynchronous and have a timeout; the others block. All fail with kubectl's
//! error, or if an object cannot be decoded, because a command must not act on a partial list.

use super::kubectl::Kubectl;
use anyhow::{Context as _, Result};
use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, ObjectMeta, Preconditions};
use resources::Resource;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::marker::PhantomData;
use std::time::Duration;

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// The type of a Kubernetes object.
pub trait ApiType: Resource<DynamicType = ()> + DeserializeOwned {
    /// The name by which kubectl knows the kind, such as `daemonsets.apps`.
    fn resource() -> String {
        match Self::group(&()).as_ref() {
            "" => Self::plural(&()).into_owned(),
            group => format!("{}.{group}", Self::plural(&())),
        }
    }
}

impl<K: Resource<DynamicType = ()> + DeserializeOwned> ApiType for K {}

/// A selection of the objects that are decoded as `K`.
pub struct Objects<'k, K> {
    kubectl: &'k Kubectl,
    resources: String,
    /// `None` for all namespaces, and for a cluster-scoped kind.
    namespace: Option<&'k str>,
    selectors: Vec<String>,
    decoded_as: PhantomData<K>,
}

#[derive(Deserialize)]
struct List<K> {
    items: Vec<K>,
}

impl Kubectl {
    /// All objects of a kind.
    pub fn all<K: ApiType>(&self) -> Objects<'_, K> {
        self.several(&[K::resource()], None)
    }

    /// The objects of a kind in one namespace.
    pub fn namespaced<'k, K: ApiType>(&'k self, namespace: &'k str) -> Objects<'k, K> {
        self.several(&[K::resource()], Some(namespace))
    }

    /// The objects of several kinds, which one run of kubectl lists. `K` must be able to hold each.
    pub fn several<'k, K>(
        &'k self,
        resources: &[String],
        namespace: Option<&'k str>,
    ) -> Objects<'k, K> {
        Objects {
            kubectl: self,
            resources: resources.join(","),
            namespace,
            selectors: Vec::new(),
            decoded_as: PhantomData,
        }
    }

    /// Creates `object`, and returns it as it was stored.
    pub fn create<K: Serialize + DeserializeOwned>(&self, object: &K) -> Result<K> {
        decode(&self.run_with(&["create", "-o", "json", "-f", "-"], &encode(object)?)?)
    }

    /// Like [`Self::create`], without kubectl's validation, which would download the API's schema.
    pub async fn query_create<K: Serialize + DeserializeOwned>(&self, object: &K) -> Result<K> {
        let create = ["create", "--validate=false", "-o", "json", "-f", "-"];
        decode(&self.query_with(&create, &encode(object)?, QUERY_TIMEOUT).await?)
    }

    /// Starts the deletion of `object`, and fails if that has changed since it was read.
    pub fn delete_unchanged<K: ApiType>(&self, object: &K) -> Result<()> {
        let ObjectMeta { namespace, name, uid, resource_version, .. } = object.meta().clone();
        let path =
            format!("{}/{}", K::url_path(&(), namespace.as_deref()), name.unwrap_or_default());
        let preconditions = Some(Preconditions { uid, resource_version });
        let options = DeleteOptions { preconditions, ..Default::default() };
        self.run_with(&["delete", "--raw", &path, "-f", "-"], &encode(&options)?).map(drop)
    }

    /// Returns `object` as the API server would store it, and creates nothing.
    pub async fn query_dry_run<K: Serialize + DeserializeOwned>(&self, object: &K) -> Result<K> {
        let create = ["create", "--dry-run=server", "--validate=false", "-o", "json", "-f", "-"];
        decode(&self.query_with(&create, &encode(object)?, QUERY_TIMEOUT).await?)
    }

    /// Creates `object`, or updates the one of its name.
    pub fn apply(&self, object: &impl Serialize) -> Result<()> {
        self.run_with(&["apply", "-f", "-"], &encode(object)?).map(drop)
    }

    /// The namespace of the kubeconfig's context.
    pub fn default_namespace(&self) -> Result<String> {
        let printed = self.run(&["config", "view", "--minify", "-o", "jsonpath={..namespace}"])?;
        Ok(if printed.trim().is_empty() { "default" } else { printed.trim() }.to_owned())
    }

    /// The name under which the API server knows the user.
    pub async fn query_user(&self) -> Result<String> {
        let printed = self.query(&["auth", "whoami", "-o", "json"], QUERY_TIMEOUT).await?;
        let review: SelfSubjectReview = decode(&printed)?;
        review.status.and_then(|status| status.user_info?.username).context("your user has no name")
    }
}

impl<K: DeserializeOwned> Objects<'_, K> {
    /// Restricts lists by a label selector.
    pub fn with_labels(mut self, selector: &str) -> Self {
        self.selectors.push(format!("--selector={selector}"));
        self
    }

    /// Restricts lists by a field selector. The API server refuses a field that it does not know.
    pub fn with_fields(mut self, selector: &str) -> Self {
        self.selectors.push(format!("--field-selector={selector}"));
        self
    }

    /// Restricts lists to one name, for a user who may list the kind but not get it.
    pub fn with_name(self, name: &str) -> Self {
        self.with_fields(&format!("metadata.name={name}"))
    }

    pub fn list(&self) -> Result<Vec<K>> {
        let printed = self.kubectl.run(&self.list_arguments())?;
        Ok(decode::<List<K>>(&printed)?.items)
    }

    pub async fn query_list(self) -> Result<Vec<K>> {
        let printed = self.kubectl.query(&self.list_arguments(), QUERY_TIMEOUT).await?;
        Ok(decode::<List<K>>(&printed)?.items)
    }

    /// The object called `name`, or `None` if it does not exist.
    pub fn find(&self, name: &str) -> Result<Option<K>> {
        let printed = self.run(&["get", "--ignore-not-found", "-o", "json"], name)?;
        if printed.trim().is_empty() { Ok(None) } else { decode(&printed).map(Some) }
    }

    /// Like [`Self::find`].
    pub async fn query_optional(self, name: &str) -> Result<Option<K>> {
        let get = self.arguments(&["get", "--ignore-not-found", "-o", "json"], name);
        let printed = self.kubectl.query(&get, QUERY_TIMEOUT).await?;
        if printed.trim().is_empty() { Ok(None) } else { decode(&printed).map(Some) }
    }

    /// The object called `name`, which must exist.
    pub async fn query(self, name: &str) -> Result<K> {
        let get = self.arguments(&["get", "-o", "json"], name);
        decode(&self.kubectl.query(&get, QUERY_TIMEOUT).await?)
    }

    /// Those of the objects called `names` that exist, for a user who may get them but not list their kind.
    /// It takes two names, because kubectl prints a single object without a list around it.
    pub async fn query_existing(self, [first, second]: &[&str; 2]) -> Result<Vec<K>> {
        let mut get = self.arguments(&["get", "--ignore-not-found", "-o", "json"], first);
        get.push(second);
        let printed = self.kubectl.query(&get, QUERY_TIMEOUT).await?;
        if printed.trim().is_empty() {
            Ok(Vec::new())
        } else {
            Ok(decode::<List<K>>(&printed)?.items)
        }
    }

    /// Whether the object exists. Its content does not reach this process.
    pub fn exists(&self, name: &str) -> Result<bool> {
        Ok(!self.run(&["get", "--ignore-not-found", "-o", "name"], name)?.is_empty())
    }

    /// Sends a merge patch, usually a `K` in which only the fields to change are set. Unlike an update,
    /// that keeps the fields that this release does not know.
    pub fn patch(&self, name: &str, changes: &impl Serialize) -> Result<()> {
        self.run(&["patch", "--type=merge", "-p", &encode(changes)?], name).map(drop)
    }

    /// Deletes the object if it exists, and waits until it is gone.
    pub fn delete(&self, name: &str) -> Result<()> {
        self.run(&["delete", "--ignore-not-found"], name).map(drop)
    }

    /// Deletes the object if it exists, without waiting for its finalizers.
    pub fn start_deletion(&self, name: &str) -> Result<()> {
        self.run(&["delete", "--ignore-not-found", "--wait=false"], name).map(drop)
    }

    fn run(&self, command: &[&str], name: &str) -> Result<String> {
        self.kubectl.run(&self.arguments(command, name))
    }

    fn arguments<'a>(&'a self, command: &[&'a str], name: &'a str) -> Vec<&'a str> {
        let mut arguments = command.to_vec();
        if let Some(namespace) = self.namespace {
            arguments.extend(["-n", namespace]);
        }
        // A name may come from a node or a backup, and must not pass for an option.
        arguments.extend([&self.resources, "--", name]);
        arguments
    }

    fn list_arguments(&self) -> Vec<&str> {
        let mut arguments = vec!["get", "-o", "json", &self.resources];
        match self.namespace {
            Some(namespace) => arguments.extend(["-n", namespace]),
            None => arguments.push("--all-namespaces"),
        }
        arguments.extend(self.selectors.iter().map(String::as_str));
        arguments
    }
}

// Both directions pass through `Value`, as support archives do, so that the large encoders and decoders
// of Kubernetes' types are compiled only once.
fn encode(object: &impl Serialize) -> Result<String> {
    Ok(serde_json::to_value(object)?.to_string())
}

fn decode<T: DeserializeOwned>(printed: &str) -> Result<T> {
    let decoded = serde_json::from_str::<Value>(printed).and_then(serde_json::from_value);
    decoded.with_context(|| {
        format!("cannot decode kubectl's output as {}", std::any::type_name::<T>())
    })
}
