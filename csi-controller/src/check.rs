//! Validation shared by volume and snapshot requests.

use core::str::FromStr;
use csi_common::{RequestError, non_empty};
use tonic::Status;

/// Longest name of a volume or snapshot, in bytes.
const MAX_NAME: usize = 128;

/// Checks the name of a volume or snapshot.
pub(crate) fn check_name(name: &str) -> Result<(), RequestError> {
    non_empty("name", name)?;
    // The CSI specification bans most control characters. Line breaks are rejected too, to keep log
    // lines intact.
    if name.len() > MAX_NAME || name.chars().any(char::is_control) {
        let accepted = "1-128 bytes without control characters";
        return Err(RequestError::invalid("name", name, accepted));
    }
    Ok(())
}

/// Validates the paging arguments of a list of objects with IDs of type `Id`. Returns the page
/// size, where 0 means unlimited.
pub(crate) fn check_page<Id: FromStr>(
    max_entries: i32,
    starting_token: &str,
) -> Result<u32, Status> {
    let entries = u32::try_from(max_entries).map_err(|_| {
        RequestError::invalid("max_entries", &max_entries.to_string(), "0 (all) or more")
    })?;
    // A token is the last ID of the previous page, so it stays valid when objects are created or
    // deleted.
    if !starting_token.is_empty() && starting_token.parse::<Id>().is_err() {
        return Err(Status::aborted(
            "starting_token is not accepted; accepted: empty, or next_token of an earlier response",
        ));
    }
    Ok(entries)
}
