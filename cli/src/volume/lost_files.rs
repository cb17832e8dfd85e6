//! Names the files that the lost blocks of a volume belong to, and says what to do about each.

use crate::connection::target::Target;
use anyhow::Result;
use client::api::{BlockUse, LocateLossResponse, LostPlace, Volume};
use health::{label, size};

/// Finds unreadable files without Holdfast's help.
const READ_ALL: &str = "`find MOUNT -xdev -type f -exec cat {} + >/dev/null`";

const FREE: &str = "free space, so no file is affected; `fstrim` clears it. Holdfast does that by itself while \
    the volume is mounted, and the report ends within two minutes";

/// One line for each place of the lost blocks in the current contents of `volume`, or one that says why
/// they cannot be located. Empty if only snapshots have lost blocks.
pub async fn describe(target: &Target, volume: &Volume) -> Vec<String> {
    if volume.lost.iter().all(|run| !run.snapshot_id.is_empty()) {
        return Vec::new();
    }
    let name = label(volume);
    if volume.attached_node == 0 {
        return vec![format!(
            "files are named only while the volume is mounted: start a pod with it, and run `holdfast why {name}`"
        )];
    }
    match locate(target, volume).await {
        Ok(located) => lines(&located, name),
        Err(error) => vec![format!(
            "the files cannot be named: {error:#}. In a mounted filesystem, {READ_ALL} lists them"
        )],
    }
}

async fn locate(target: &Target, volume: &Volume) -> Result<LocateLossResponse> {
    let node = target.node(volume.attached_node).await?;
    Ok(node.locate_loss(&volume.volume_id).await?)
}

fn lines(located: &LocateLossResponse, volume: &str) -> Vec<String> {
    let mut lines: Vec<String> = located.places.iter().map(|place| line(place, volume)).collect();
    if located.truncated {
        lines.push(
            "further blocks may be lost, and are listed when these are dealt with".to_owned(),
        );
    }
    lines
}

fn line(place: &LostPlace, volume: &str) -> String {
    let path = quoted(&place.path);
    let accept = format!("`holdfast volume accept-loss {volume}`");
    let repair = format!(
        "restore the volume from a backup, or run {accept} and then e2fsck or xfs_repair on the unmounted volume"
    );
    let meaning = match place.block_use() {
        BlockUse::Free => FREE.to_owned(),
        BlockUse::File => {
            format!("file {path}, at its byte {}; restore or delete that file", place.file_offset)
        }
        BlockUse::Preallocated => {
            format!(
                "space that file {path} has reserved but not written; no data is lost, and {accept} clears it"
            )
        }
        BlockUse::Directory => format!("directory {path}; {repair}"),
        BlockUse::Metadata => format!("filesystem metadata; {repair}"),
        BlockUse::Unnamed => format!(
            "filesystem metadata, or a deleted file that is still open; restart the pod, and if the \
             block is still listed, {repair}"
        ),
        BlockUse::Unspecified => {
            format!(
                "in use, but not all files could be searched; {READ_ALL} lists the unreadable ones"
            )
        }
    };
    format!("{} at byte {}: {meaning}", size(place.bytes), place.offset)
}

/// Quotes a name that a tenant has chosen, so that it can neither control the terminal nor forge a line.
fn quoted(path: &[u8]) -> String {
    let mut text = String::new();
    for chunk in path.utf8_chunks() {
        text.extend(chunk.valid().escape_debug());
        text += &chunk.invalid().escape_ascii().to_string();
    }
    format!("\"{text}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped() {
        let path = ["/é \"\n\x1b[2J\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(quoted(&path), r#""/é \"\n\u{1b}[2J\u{202e}\xff""#);
    }
}
