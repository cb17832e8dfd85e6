//! Typed calls on the objects of one kind.
//!
//! This takes the place of `kube::Api`, which has no timeout for a call, puts names into URLs unchecked,
//! and fails a whole list or watch if one object cannot be decoded.

use crate::connection::Kubernetes;
use crate::decode::{self, Decoded, Identity, UsedFields};
use crate::error::CallError;
use crate::patch;
use core::fmt::Debug;
use core::marker::PhantomData;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{
    DeleteParams, GetParams, ListParams, LogParams, Patch, PatchParams, PostParams, Preconditions,
};
use kube::core::Request;
use kube::runtime::watcher;
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A watch is reopened after this many seconds, which detects a silently dead connection.
const WATCH_TIMEOUT_SECONDS: u32 = 30;
/// The most bytes in the name of an object.
const MAX_NAME: usize = 253;

type Result<T> = core::result::Result<T, CallError>;
/// After an error, the watch restarts as soon as it is polled again.
type Watch<T> = BoxStream<'static, watcher::Result<watcher::Event<T>>>;

/// The type of a built-in or custom resource.
pub trait Kind:
    Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static
{
}

impl<K> Kind for K where
    K: Resource<DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
        + Send
        + Sync
        + 'static
{
}

/// The objects of kind `K` in a namespace or in the cluster. They are returned without `managedFields`.
#[derive(Clone)]
pub struct Objects<K> {
    kubernetes: Kubernetes,
    /// Empty for the whole cluster.
    namespace: String,
    kind: PhantomData<K>,
}

impl Kubernetes {
    /// The objects of a cluster-scoped kind, or those of all namespaces.
    pub fn all<K: Kind>(&self) -> Objects<K> {
        self.namespaced("")
    }

    /// The objects in `namespace`. An empty one means the same as [`Self::all`].
    pub fn namespaced<K: Kind>(&self, namespace: &str) -> Objects<K> {
        Objects { kubernetes: self.clone(), namespace: namespace.to_owned(), kind: PhantomData }
    }
}

impl<K: Kind> Objects<K> {
    pub async fn get(&self, name: &str) -> Result<K> {
        Ok(decode::object(&self.get_json(name).await?)?)
    }

    /// `None` if no object has this name, or none can have it.
    pub async fn find(&self, name: &str) -> Result<Option<K>> {
        none_if_missing(self.get(name).await)
    }

    /// An object that cannot be decoded is skipped with a warning.
    pub async fn list(&self, which: &ListParams) -> Result<Vec<K>> {
        let json = self.send("list", self.request()?.list(which)?).await?;
        Ok(decode::list(&json)?)
    }

    /// Fails if an object cannot be decoded. It is for callers that act on the absence of an object.
    pub async fn list_without_gaps(&self) -> Result<Vec<K>> {
        let json = self.send("list", self.request()?.list(&ListParams::default())?).await?;
        Ok(decode::whole_list(&json)?)
    }

    pub async fn create(&self, object: &K) -> Result<K> {
        self.create_with(&PostParams::default(), object).await
    }

    /// Returns the new object, or `None` if one of that name exists already.
    pub async fn create_if_absent(&self, object: &K) -> Result<Option<K>> {
        none_on_conflict(self.create(object).await)
    }

    /// Whether an object has this name. A dry run finds that out without the right to read it.
    pub async fn is_taken(&self, name: &str) -> Result<bool>
    where
        K: Default,
    {
        let mut object = K::default();
        object.meta_mut().name = Some(name.to_owned());
        Ok(!self.try_to_create(&object).await?)
    }

    /// Fails if `object` would be refused, and otherwise returns whether its name is free. Creates nothing.
    pub(crate) async fn try_to_create(&self, object: &K) -> Result<bool> {
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        Ok(none_on_conflict(self.create_with(&dry_run, object).await)?.is_some())
    }

    /// Writes only the fields in which `changed` differs from `read`, so those that `K` does not know
    /// are kept. It is a conflict if `read` has a resourceVersion that is no longer current.
    pub async fn update(&self, read: &K, changed: &K) -> Result<K> {
        Ok(decode::object(&self.send_difference(read, changed).await?)?)
    }

    /// Like [`Self::update`], for the status subresource.
    pub async fn update_status(&self, read: &K, changed: &K) -> Result<K> {
        let patch = Patch::Merge(patch::between(read, changed)?);
        let request = self.request()?.patch_subresource(
            "status",
            name_of(read)?,
            &PatchParams::default(),
            &patch,
        )?;
        Ok(decode::object(&self.send("patch the status of", request).await?)?)
    }

    /// Writes the fields that are set in `patch`, to an object that need not have been read. Note that
    /// the required fields of a struct are always set.
    pub async fn patch(&self, name: &str, how: &PatchParams, patch: &Patch<K>) -> Result<()> {
        self.send("patch", self.request()?.patch(checked(name)?, how, patch)?).await?;
        Ok(())
    }

    /// Like [`Self::patch`], for the status subresource.
    pub(crate) async fn patch_status(
        &self,
        name: &str,
        how: &PatchParams,
        patch: &Patch<K>,
    ) -> Result<()> {
        let request = self.request()?.patch_subresource("status", checked(name)?, how, patch)?;
        self.send("patch the status of", request).await?;
        Ok(())
    }

    /// Overwrites one of Holdfast's own objects, including the fields that `K` does not know. It is a
    /// conflict if its resourceVersion is no longer current.
    pub async fn replace(&self, object: &K) -> Result<K> {
        let body = serde_json::to_vec(object)?;
        let request = self.request()?.replace(name_of(object)?, &PostParams::default(), body)?;
        Ok(decode::object(&self.send("update", request).await?)?)
    }

    /// Like [`Self::replace`], for a subresource such as `status`.
    pub async fn replace_subresource(&self, subresource: &str, object: &K) -> Result<K> {
        let body = serde_json::to_vec(object)?;
        let how = PostParams::default();
        let request =
            self.request()?.replace_subresource(subresource, name_of(object)?, &how, body)?;
        Ok(decode::object(&self.send("update", request).await?)?)
    }

    /// Deletes `object` if it still exists, and its dependents in the background. It is a conflict if
    /// another object has taken its name.
    pub async fn delete(&self, object: &K) -> Result<()> {
        let same_object = Preconditions { uid: object.uid(), resource_version: None };
        let how = DeleteParams::background().preconditions(same_object);
        none_if_missing(self.delete_with(name_of(object)?, &how).await)?;
        Ok(())
    }

    /// Fails if the object does not exist.
    pub async fn delete_with(&self, name: &str, how: &DeleteParams) -> Result<()> {
        self.send("delete", self.request()?.delete(checked(name)?, how)?).await?;
        Ok(())
    }

    /// Reports which objects change, without decoding their content.
    pub fn watch_changes(&self, config: watcher::Config) -> Watch<Identity<K>> {
        self.watch_fields(config)
    }

    fn watch_fields<F: UsedFields>(&self, mut config: watcher::Config) -> Watch<Decoded<K, F>> {
        config.timeout.get_or_insert(WATCH_TIMEOUT_SECONDS);
        let client = self.kubernetes.client.clone();
        let api = match self.namespace.as_str() {
            "" => Api::all(client),
            namespace => Api::namespaced_with(client, namespace, &()),
        };
        watcher(api, config).boxed()
    }

    /// Like [`Self::update`], but it does not decode the response.
    pub(crate) async fn send_difference(&self, read: &K, changed: &K) -> Result<String> {
        let patch = Patch::Merge(patch::between(read, changed)?);
        let request = self.request()?.patch(name_of(read)?, &PatchParams::default(), &patch)?;
        self.send("patch", request).await
    }

    async fn create_with(&self, how: &PostParams, object: &K) -> Result<K> {
        let request = self.request()?.create(how, serde_json::to_vec(object)?)?;
        Ok(decode::object(&self.send("create", request).await?)?)
    }

    async fn get_json(&self, name: &str) -> Result<String> {
        self.send("get", self.request()?.get(checked(name)?, &GetParams::default())?).await
    }

    fn request(&self) -> Result<Request> {
        let namespace = match self.namespace.as_str() {
            "" => None,
            namespace => Some(checked(namespace)?),
        };
        Ok(Request::new(K::url_path(&(), namespace)))
    }

    async fn send(&self, verb: &str, request: http::Request<Vec<u8>>) -> Result<String> {
        self.kubernetes.send(format!("{verb} {}", K::plural(&())), request).await
    }
}

/// Calls that decode only the [`UsedFields`], so that no other field can make them fail.
impl<K: Kind + UsedFields> Objects<K> {
    pub(crate) async fn get_used_fields(&self, name: &str) -> Result<K> {
        let object: Decoded<K> = serde_json::from_str(&self.get_json(name).await?)?;
        Ok(object.required()?)
    }

    pub(crate) async fn list_used_fields(&self, which: &ListParams) -> Result<Vec<Decoded<K>>> {
        let json = self.send("list", self.request()?.list(which)?).await?;
        Ok(decode::items(&json)?)
    }

    pub fn watch_used_fields(&self, config: watcher::Config) -> Watch<Decoded<K>> {
        self.watch_fields(config)
    }
}

impl Objects<Pod> {
    pub async fn log(&self, name: &str, which: &LogParams) -> Result<String> {
        self.send("get the log of", self.request()?.logs(checked(name)?, which)?).await
    }
}

pub(crate) fn none_if_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(CallError::InvalidName(_)) => Ok(None),
        Err(error) if error.is_not_found() => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) fn none_on_conflict<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.is_conflict() => Ok(None),
        result => result.map(Some),
    }
}

fn name_of(object: &impl Resource) -> Result<&str> {
    checked(object.meta().name.as_deref().unwrap_or_default())
}

/// A name may come from a tenant's object, and becomes a part of a URL. Some kinds, such as
/// CertificateSigningRequests, allow more than DNS names.
fn checked(name: &str) -> Result<&str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:@".contains(&byte);
    if name.len() <= MAX_NAME
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
    {
        return Ok(name);
    }
    Err(CallError::InvalidName(name.to_owned()))
}
