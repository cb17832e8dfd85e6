//! Which volumes, snapshots and backups must exist, and which may.
//!
//! An object is *in doubt* from just before it is created or deleted until that has succeeded. If a
//! fault interrupts the operation, the next listing decides, and the result must then stay.

use super::contents::{Contents, Mismatch};
use std::collections::{BTreeMap, BTreeSet};

/// A volume, a snapshot or a backup.
#[derive(Clone, Debug, Default)]
pub(super) struct Object {
    /// The name of the volume that it is, or was taken of.
    pub(super) volume: String,
    /// The name of the group snapshot whose members exist all or none; `None` if it has none.
    pub(super) group: Option<String>,
    pub(super) contents: Contents,
}

/// The objects of one kind, by name.
#[derive(Debug, Default)]
pub(super) struct Objects {
    all: BTreeMap<String, Object>,
    in_doubt: BTreeSet<String>,
}

impl Objects {
    /// Adds an object that is about to be created.
    pub(super) fn propose(&mut self, name: &str, object: Object) {
        self.all.insert(name.into(), object);
        self.in_doubt.insert(name.into());
    }

    /// Records that an object was created.
    pub(super) fn confirm(&mut self, name: &str) {
        self.in_doubt.remove(name);
    }

    /// Records that an object may be deleted.
    pub(super) fn doubt(&mut self, name: &str) {
        self.in_doubt.insert(name.into());
    }

    /// Records that an object was deleted.
    pub(super) fn remove(&mut self, name: &str) {
        self.all.remove(name);
        self.in_doubt.remove(name);
    }

    /// The number of objects, including those in doubt.
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    /// The objects that certainly exist.
    pub(super) fn certain(&self) -> impl Iterator<Item = (&String, &Object)> {
        self.all.iter().filter(|(name, _)| !self.in_doubt.contains(*name))
    }

    /// The names of the objects that certainly exist.
    pub(super) fn names(&self) -> Vec<String> {
        self.certain().map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn get(&self, name: &str) -> Result<&Object, Mismatch> {
        self.all.get(name).ok_or_else(|| unexpected(name))
    }

    pub(super) fn contents(&mut self, name: &str) -> Result<&mut Contents, Mismatch> {
        let object = self.all.get_mut(name).ok_or_else(|| unexpected(name))?;
        Ok(&mut object.contents)
    }

    /// Checks the image of an object that is not being written. It may not change afterwards.
    pub(super) fn check_image(&mut self, name: &str, image: &[u8]) -> Result<(), Mismatch> {
        let contents = self.contents(name)?;
        contents.observe(image).map_err(|mismatch| Mismatch(format!("{name}: {mismatch}")))?;
        contents.flush();
        Ok(())
    }

    /// Compares the model with the names that are `listed`, and ends all doubt.
    pub(super) fn check_listing(&mut self, listed: &BTreeSet<String>) -> Result<(), Mismatch> {
        let mut listed_groups = BTreeSet::new();
        for name in listed {
            listed_groups.extend(self.get(name)?.group.clone());
        }
        for (name, object) in &self.all {
            if listed.contains(name) {
                continue;
            }
            if !self.in_doubt.contains(name) {
                return Err(Mismatch(format!("{name} has disappeared")));
            }
            if object.group.as_ref().is_some_and(|group| listed_groups.contains(group)) {
                return Err(Mismatch(format!(
                    "{name} is missing, but the rest of its group exists"
                )));
            }
        }
        self.all.retain(|name, _| listed.contains(name));
        self.in_doubt.clear();
        Ok(())
    }
}

fn unexpected(name: &str) -> Mismatch {
    Mismatch(format!("{name} exists, but was never created or has been deleted"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::contents::encode;
    use super::*;

    fn listing(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(String::from).collect()
    }

    /// The operations on `creating`, `deleting` and the group of `a` and `b` were interrupted.
    fn interrupted() -> Objects {
        let mut objects = Objects::default();
        for name in ["kept", "deleted", "deleting"] {
            objects.propose(name, Object::default());
            objects.confirm(name);
        }
        objects.remove("deleted");
        objects.doubt("deleting");
        objects.propose("creating", Object::default());
        for name in ["a", "b"] {
            objects.propose(name, Object { group: Some("group".into()), ..Object::default() });
        }
        objects
    }

    #[test]
    fn only_interrupted_operations_have_either_outcome() {
        for (listed, allowed) in [
            ("kept", true),
            ("kept creating deleting a b", true),
            ("creating deleting", false),
            ("kept deleted", false),
            ("kept unknown", false),
            ("kept a", false),
        ] {
            assert_eq!(interrupted().check_listing(&listing(listed)).is_ok(), allowed, "{listed}");
        }
    }

    #[test]
    fn an_outcome_that_was_seen_must_stay() {
        let mut objects = interrupted();
        objects.check_listing(&listing("kept creating")).unwrap();
        assert!(objects.check_listing(&listing("kept")).is_err());
        assert!(objects.check_listing(&listing("kept creating deleting")).is_err());
    }

    #[test]
    fn a_snapshot_of_unflushed_writes_never_changes() {
        let mut contents = Contents::zeros(1);
        contents.write(0..1, 1);
        let mut objects = Objects::default();
        objects.propose("snapshot", Object { contents, ..Object::default() });
        objects.check_image("snapshot", &encode(1, 0..1)).unwrap();
        assert!(objects.check_image("snapshot", &encode(0, 0..1)).is_err());
    }
}
