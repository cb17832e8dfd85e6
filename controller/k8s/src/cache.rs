//! An in-memory cache of Kubernetes objects, kept current by a watch.

use futures::{Stream, StreamExt};
use kube::runtime::watcher::{Error, Event};
use kube::{Resource, ResourceExt};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Debug)]
struct Content<V> {
    /// `None` until the first list is complete.
    known: Option<BTreeMap<String, V>>,
    /// The list that is being received. It replaces `known` when it is complete.
    incoming: BTreeMap<String, V>,
    version: u64,
}

/// Objects of one kind, each reduced to a `V`. Clones share the content.
#[derive(Debug)]
pub struct Cache<V>(Arc<Mutex<Content<V>>>);

impl<V> Clone for Cache<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V> Default for Cache<V> {
    fn default() -> Self {
        let content = Content { known: None, incoming: BTreeMap::new(), version: 0 };
        Self(Arc::new(Mutex::new(content)))
    }
}

impl<V: Clone> Cache<V> {
    fn content(&self) -> MutexGuard<'_, Content<V>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All objects, or `None` until the first list is complete. After a watch error the last known
    /// state remains.
    pub fn all(&self) -> Option<BTreeMap<String, V>> {
        self.content().known.clone()
    }

    /// A number that rises whenever an object changes. It is 0 until the first list is complete.
    pub fn version(&self) -> u64 {
        self.content().version
    }

    /// The cluster-scoped object with this name.
    pub fn get(&self, name: &str) -> Option<V> {
        self.content().known.as_ref()?.get(name).cloned()
    }

    /// The objects of one namespace; `None` until the first list is complete.
    pub fn in_namespace(&self, namespace: &str) -> Option<Vec<V>> {
        let prefix = format!("{namespace}/");
        let content = self.content();
        let from_prefix = content.known.as_ref()?.range(prefix.clone()..);
        let inside = from_prefix.take_while(|(key, _)| key.starts_with(&prefix));
        Some(inside.map(|(_, view)| view.clone()).collect())
    }

    /// The objects that are `wanted`; `None` until the first list is complete.
    pub fn matching(&self, wanted: impl Fn(&V) -> bool) -> Option<Vec<V>> {
        Some(self.content().known.as_ref()?.values().filter(|view| wanted(view)).cloned().collect())
    }

    /// Forgets all objects, until the next list is complete.
    pub fn clear(&self) {
        self.content().known = None;
    }

    fn apply<K: Resource>(&self, event: Event<K>, reduce: &impl Fn(&K) -> Option<V>) {
        let mut content = self.content();
        let content = &mut *content;
        let put = |map: &mut BTreeMap<String, V>, object: &K| match reduce(object) {
            Some(view) => {
                map.insert(key(object), view);
            }
            None => {
                map.remove(&key(object));
            }
        };
        if !matches!(event, Event::Init | Event::InitApply(_)) {
            content.version += 1;
        }
        match event {
            Event::Init => content.incoming.clear(),
            Event::InitApply(object) => put(&mut content.incoming, &object),
            Event::InitDone => content.known = Some(core::mem::take(&mut content.incoming)),
            Event::Apply(object) => put(content.known.get_or_insert_default(), &object),
            Event::Delete(object) => {
                content.known.get_or_insert_default().remove(&key(&object));
            }
        }
    }

    /// Applies `events` until the stream ends. Objects for which `reduce` returns `None` are
    /// omitted.
    pub async fn follow<K: Resource>(
        &self,
        events: impl Stream<Item = Result<Event<K>, Error>> + Send,
        reduce: impl Fn(&K) -> Option<V>,
    ) {
        let mut events = core::pin::pin!(events);
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => self.apply(event, &reduce),
                // The watcher restarts by itself, with back-off.
                Err(error) => tracing::warn!(%error, "a watch of Kubernetes objects failed"),
            }
        }
    }
}

/// `name` for a cluster-scoped object, otherwise `namespace/name`.
fn key(object: &impl Resource) -> String {
    match object.namespace() {
        Some(namespace) => format!("{namespace}/{}", object.name_any()),
        None => object.name_any(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use k8s_openapi::api::core::v1::Node;

    fn node(name: &str, label: Option<&str>) -> Node {
        let mut node = Node::default();
        node.metadata.name = Some(name.into());
        node.metadata.labels = label.map(|label| [("l".into(), label.into())].into());
        node
    }

    #[tokio::test]
    async fn list_replaces_the_content_atomically_and_events_update_it() {
        let cache = Cache::<String>::default();
        let label = |node: &Node| node.metadata.labels.as_ref()?.get("l").cloned();
        let feed = async |events: Vec<Event<Node>>| {
            let events = futures::stream::iter(events.into_iter().map(Ok));
            cache.follow(events, label).await;
            let labels = |all: BTreeMap<String, String>| {
                all.into_iter().map(|(name, label)| name + &label).collect::<Vec<_>>().join(" ")
            };
            cache.all().map(labels)
        };
        use Event::{Apply, Delete, Init, InitApply, InitDone};
        assert_eq!(feed(vec![Init, InitApply(node("a", Some("1")))]).await, None);
        let rest = vec![InitApply(node("b", Some("1"))), InitApply(node("c", None)), InitDone];
        assert_eq!(feed(rest).await.unwrap(), "a1 b1");
        let changes = vec![Apply(node("b", Some("2"))), Apply(node("d", Some("1")))];
        assert_eq!(feed(changes).await.unwrap(), "a1 b2 d1");
        let fewer = vec![Delete(node("d", Some("1"))), Apply(node("a", None))];
        assert_eq!(feed(fewer).await.unwrap(), "b2");
        // The old list stays visible while a new one is being received.
        assert_eq!(feed(vec![Init, InitApply(node("e", Some("5")))]).await.unwrap(), "b2");
        assert_eq!(feed(vec![InitDone]).await.unwrap(), "e5");
    }
}
