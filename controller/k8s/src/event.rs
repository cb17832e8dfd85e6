//! Builds Kubernetes Events.

use crate::views::{NodeView, PodId};
use core::fmt;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};

/// Longest text of an event, in bytes (events.k8s.io/v1).
const MAX_NOTE: usize = 1024;
/// Identical Events within the same window of this many seconds get the same name.
const DEDUP_WINDOW_SECONDS: i64 = 600;

/// The object that an Event is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventTarget {
    Pod(PodId),
    /// A claim: namespace, name, uid.
    Claim(String, String, String),
    /// A node: name, uid.
    Node(String, String),
    /// An object of one of Holdfast's kinds without a namespace, such as a schedule.
    Custom {
        kind: &'static str,
        name: String,
        uid: String,
    },
}

impl EventTarget {
    pub fn node(name: &str, view: &NodeView) -> Self {
        Self::Node(name.to_owned(), view.uid.clone())
    }

    /// The namespace of its Events. Those of a node are in `default`, like kubelet's.
    pub fn namespace(&self) -> &str {
        match self {
            Self::Pod(pod) => &pod.namespace,
            Self::Claim(namespace, ..) => namespace,
            Self::Node(..) | Self::Custom { .. } => "default",
        }
    }

    fn parts(&self) -> (&'static str, Option<&str>, &str, &str) {
        match self {
            Self::Pod(pod) => ("Pod", Some(&pod.namespace), &pod.name, &pod.uid),
            Self::Claim(namespace, name, uid) => {
                ("PersistentVolumeClaim", Some(namespace), name, uid)
            }
            Self::Node(name, uid) => ("Node", None, name, uid),
            Self::Custom { kind, name, uid } => (kind, None, name, uid),
        }
    }

    const fn api_version(&self) -> &'static str {
        match self {
            Self::Custom { .. } => "holdfast.dev/v1alpha1",
            _ => "v1",
        }
    }
}

impl fmt::Display for EventTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, namespace, name, _) = self.parts();
        match namespace {
            Some(namespace) => write!(f, "{kind} {namespace}/{name}"),
            None => write!(f, "{kind} {name}"),
        }
    }
}

/// The content of an Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventSpec {
    pub subject: EventTarget,
    /// In UpperCamelCase.
    pub reason: Cow<'static, str>,
    /// The human-readable message.
    pub text: String,
    /// Selects the type `Warning` instead of `Normal`.
    pub warning: bool,
}

impl EventSpec {
    /// Builds the API object. Its name is derived from the content, so identical Events from two
    /// instances become one.
    pub fn event(&self, instance: &str, now: Timestamp) -> Event {
        let (kind, namespace, name, uid) = self.subject.parts();
        let mut hash = DefaultHasher::new();
        (uid, &self.reason, &self.text, now.as_second() / DEDUP_WINDOW_SECONDS).hash(&mut hash);
        let mut note = self.text.clone();
        note.truncate(note.floor_char_boundary(MAX_NOTE));
        Event {
            metadata: ObjectMeta {
                name: Some(format!("{name}.{:016x}", hash.finish())),
                namespace: Some(self.subject.namespace().to_owned()),
                ..ObjectMeta::default()
            },
            action: Some("Failover".to_owned()),
            reason: Some(self.reason.to_string()),
            note: Some(note),
            type_: Some(if self.warning { "Warning" } else { "Normal" }.to_owned()),
            event_time: Some(MicroTime(now)),
            regarding: Some(ObjectReference {
                api_version: Some(self.subject.api_version().to_owned()),
                kind: Some(kind.to_owned()),
                namespace: namespace.map(str::to_owned),
                name: Some(name.to_owned()),
                uid: Some(uid.to_owned()),
                ..ObjectReference::default()
            }),
            reporting_controller: Some("holdfast.dev/failover".to_owned()),
            reporting_instance: Some(instance.to_owned()),
            ..Event::default()
        }
    }
}
