//! Tests what a target can do, with an object that belongs to no repository.

use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::target::{TEST_OBJECTS, Target, is_refusal, name_wrong_setting};
use core::ops::Range;
use manifest::report::Probe;

const CONTENT: &[u8] = b"Holdfast has tested the target with this object. It may be deleted.\n";
/// It touches neither end of the content.
const RANGE: Range<usize> = 9..20;

/// Opens the repository if there is one. Then writes an object, reads a range of it, lists it and
/// deletes it. No repository is created.
///
/// # Errors
/// [`Error::Invalid`] names the wrong setting, or what the server cannot do. [`Error::Target`] if it
/// is unreachable or full.
pub fn probe(target: &Target, password: &str) -> Result<Probe> {
    let has_repository = Repository::open(target, password)?.is_some();
    let path = target.put_test_object(CONTENT).map_err(name_write_failure)?;
    let read = read_back(target, &path);
    let append_only = target.refuses_to_delete(&path);
    read?;
    let append_only = append_only?;
    if !append_only && target.size(&path)?.is_some() {
        return Err(unsuitable("still has an object that it has reported as deleted"));
    }
    Ok(Probe { has_repository, append_only, versioned: target.is_versioned() })
}

fn name_write_failure(error: Error) -> Error {
    if is_refusal(&error) {
        return Error::invalid("target", "writing is denied; allow the credentials s3:PutObject");
    }
    name_wrong_setting(error)
}

fn read_back(target: &Target, path: &str) -> Result<()> {
    match target.get(path) {
        Err(error) if is_refusal(&error) => {
            let reason = "reading is denied; allow the credentials s3:GetObject";
            return Err(Error::invalid("target", reason));
        }
        Err(error) => return Err(error),
        Ok(whole) if whole.as_deref() != Some(CONTENT) => {
            return Err(unsuitable("does not return an object as it was written"));
        }
        Ok(_) => {}
    }
    match target.get_range(path, RANGE.start as u64..RANGE.end as u64) {
        Ok(part) if part.as_deref() == Some(&CONTENT[RANGE]) => {}
        Ok(_) => return Err(unsuitable("answers a ranged read with the wrong bytes")),
        Err(error) => {
            // An outage fails this request too.
            target.get(path)?;
            return Err(unsuitable(&format!("fails a ranged read ({error})")));
        }
    }
    let listed = target.list(TEST_OBJECTS)?;
    if !listed.iter().any(|object| object.location.as_ref() == path) {
        return Err(unsuitable("does not list an object that was just written"));
    }
    Ok(())
}

fn unsuitable(behaviour: &str) -> Error {
    Error::invalid("target", format!("the server {behaviour}; backups need another one"))
}
