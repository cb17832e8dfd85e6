//! A tenant's volumes: their model, their attachments, and the I/O on them.
//!
//! After an I/O error the volume is attached again before it is used. The new epoch keeps a write
//! that was interrupted from arriving later, and a full read shows which unflushed writes survived.

use super::cluster::Cluster;
use super::contents::{Contents, MIB, Mismatch, SECTOR, Stamp, encode};
use super::model::{Object, Objects};
use super::nbd::{Command, Connection};
use anyhow::{Context as _, Result, ensure};
use client::api::{CreateVolumeRequest, NodeState};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The front-end without a kernel device.
pub(super) const FRONT_END: &str = "nbd";

struct Attachment {
    node: u64,
    connection: Connection,
}

pub(super) struct Volumes {
    cluster: Cluster,
    model: Objects,
    /// The id of each volume that has existed, by name.
    ids: BTreeMap<String, String>,
    /// The volumes that should be attached, each with its preferred node.
    in_use: BTreeMap<String, u64>,
    /// The attachments that have had no error.
    attachments: BTreeMap<String, Attachment>,
}

impl Volumes {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self {
            cluster,
            model: Objects::default(),
            ids: BTreeMap::new(),
            in_use: BTreeMap::new(),
            attachments: BTreeMap::new(),
        }
    }

    pub(super) fn model(&self) -> &Objects {
        &self.model
    }

    pub(super) fn contents(&mut self, name: &str) -> Result<&mut Contents> {
        Ok(self.model.contents(name)?)
    }

    pub(super) fn id(&self, name: &str) -> Result<String> {
        self.ids.get(name).cloned().with_context(|| format!("{name} has no id"))
    }

    /// The name of one of these volumes, even if it has been deleted.
    pub(super) fn name_of(&self, id: &str) -> Option<&String> {
        self.ids.iter().find(|(_, known)| *known == id).map(|(name, _)| name)
    }

    pub(super) fn is_in_use(&self, name: &str) -> bool {
        self.in_use.contains_key(name)
    }

    /// The node on which a volume has a working attachment.
    pub(super) fn attached_node(&self, name: &str) -> Option<u64> {
        self.attachments.get(name).map(|attachment| attachment.node)
    }

    /// Adds a volume that is about to be created.
    pub(super) fn propose(&mut self, name: &str, contents: Contents) {
        self.model.propose(name, Object { volume: name.into(), group: None, contents });
    }

    /// Records that a proposed volume was created.
    pub(super) fn confirm(&mut self, name: &str, id: &str) {
        self.model.confirm(name);
        self.ids.insert(name.into(), id.into());
    }

    /// Creates a volume of the size of `contents`, which its source must have.
    pub(super) async fn create(
        &mut self,
        request: CreateVolumeRequest,
        contents: Contents,
    ) -> Result<()> {
        let size_bytes = (contents.sectors() * SECTOR) as u64;
        self.propose(&request.name, contents);
        let request = CreateVolumeRequest { size_bytes, ..request };
        let volume = self.cluster.leader.create_volume(request).await?;
        self.confirm(&volume.name, &volume.volume_id);
        Ok(())
    }

    pub(super) async fn delete(&mut self, name: &str) -> Result<()> {
        self.detach(name).await?;
        self.model.doubt(name);
        self.cluster.leader.delete_volume(&self.id(name)?).await?;
        self.model.remove(name);
        Ok(())
    }

    /// Compares the model with the `listed` ids by name, and ends all doubt.
    pub(super) fn check_listing(&mut self, mut listed: BTreeMap<String, String>) -> Result<()> {
        let names: BTreeSet<String> = listed.keys().cloned().collect();
        self.model.check_listing(&names)?;
        self.ids.append(&mut listed);
        Ok(())
    }

    /// Attaches a volume under a new epoch, on `preferred` if that node is up, and checks all of its
    /// contents. Like Kubernetes, it does not wait for a node that is down to detach the volume.
    pub(super) async fn attach(&mut self, name: &str, preferred: u64) -> Result<()> {
        self.in_use.insert(name.into(), preferred);
        self.attachments.remove(name);
        let id = self.id(name)?;
        let up = self.release(&id).await?;
        let node = if up.contains(&preferred) { Some(preferred) } else { up.first().copied() };
        let node = node.context("no node is up")?;
        let client = self.cluster.node(node)?;
        // The node may still have an attachment that was fenced.
        client.force_detach_volume(&id).await?;
        let attachment = client.attach_volume(&id, FRONT_END).await?;
        let mut connection = Connection::open(&attachment.nbd_socket, &id).await?;
        let image = connection.read_all().await?;
        self.contents(name)?.observe(&image).with_context(|| format!("{name} on node {node}"))?;
        self.attachments.insert(name.into(), Attachment { node, connection });
        self.flush(name).await
    }

    /// Detaches a volume from its node unless that is down. Returns the nodes that are up.
    async fn release(&self, id: &str) -> Result<Vec<u64>> {
        let cluster = self.cluster.leader.get_cluster().await?;
        let nodes = cluster.nodes.iter().filter(|node| node.state() == NodeState::Up);
        let up: Vec<u64> = nodes.map(|node| node.node).collect();
        for volume in &cluster.volumes {
            if volume.volume_id == id && up.contains(&volume.attached_node) {
                self.cluster.node(volume.attached_node)?.force_detach_volume(id).await?;
            }
        }
        Ok(up)
    }

    pub(super) async fn detach(&mut self, name: &str) -> Result<()> {
        if !self.is_in_use(name) {
            return Ok(());
        }
        self.reconnect(name).await?;
        let attachment = self.attachments.remove(name).context("not attached")?;
        drop(attachment.connection);
        self.cluster.node(attachment.node)?.detach_volume(&self.id(name)?).await?;
        self.in_use.remove(name);
        Ok(())
    }

    /// Attaches a volume unless it has a working attachment.
    pub(super) async fn connect(&mut self, name: &str) -> Result<()> {
        if self.attachments.contains_key(name) {
            return Ok(());
        }
        let preferred = self.in_use.get(name).copied().unwrap_or(1);
        self.attach(name, preferred).await
    }

    /// Flushes a volume, after attaching it again if its attachment turns out to have failed.
    pub(super) async fn reconnect(&mut self, name: &str) -> Result<()> {
        if self.flush(name).await.is_ok() {
            return Ok(());
        }
        self.connect(name).await
    }

    async fn request(
        &mut self,
        name: &str,
        command: Command,
        sectors: Range<usize>,
        data: &[u8],
    ) -> Result<Vec<u8>> {
        let mut attachment = self.attachments.remove(name).context("not attached")?;
        let offset = sectors.start * SECTOR;
        let length = sectors.len() * SECTOR;
        let read = attachment.connection.request(command, offset, length, data).await?;
        self.attachments.insert(name.into(), attachment);
        Ok(read)
    }

    /// Writes, trims or zeroes `sectors`.
    pub(super) async fn write(
        &mut self,
        name: &str,
        command: Command,
        sectors: Range<usize>,
        stamp: Stamp,
    ) -> Result<()> {
        self.connect(name).await?;
        self.contents(name)?.write(sectors.clone(), stamp);
        let data = match command {
            Command::Write => encode(stamp, sectors.clone()),
            _ => Vec::new(),
        };
        self.request(name, command, sectors, &data).await?;
        Ok(())
    }

    /// Reads `sectors`, which must have the latest writes.
    pub(super) async fn read(&mut self, name: &str, sectors: Range<usize>) -> Result<()> {
        self.connect(name).await?;
        let data = self.request(name, Command::Read, sectors.clone(), &[]).await?;
        self.contents(name)?.check_read(sectors.start, &data).with_context(|| name.to_owned())
    }

    pub(super) async fn flush(&mut self, name: &str) -> Result<()> {
        self.request(name, Command::Flush, 0..0, &[]).await?;
        self.contents(name)?.flush();
        Ok(())
    }

    /// Flushes a volume if it has a working attachment, and returns its contents. If the flush
    /// succeeds, a snapshot that was taken just before must have the writes that were unflushed.
    pub(super) async fn try_flush(&mut self, name: &str) -> Result<Contents> {
        if let Err(error) = self.flush(name).await {
            tracing::debug!("the unflushed writes of {name} stay in doubt: {error:#}");
        }
        Ok(self.contents(name)?.clone())
    }

    /// Reads all of a volume, which stays attached, and compares its replicas.
    pub(super) async fn check(&mut self, name: &str) -> Result<()> {
        self.connect(name).await?;
        for first in (0..self.contents(name)?.sectors()).step_by(MIB) {
            self.read(name, first..first + MIB).await?;
        }
        let node = self.attached_node(name).context("not attached")?;
        let found = self.cluster.node(node)?.compare_replicas(&self.id(name)?).await?;
        ensure!(
            found.different_blocks == 0 && found.unrepairable_blocks == 0,
            Mismatch(format!("the replicas differ or have lost blocks: {found:?}"))
        );
        Ok(())
    }

    pub(super) async fn expand(&mut self, name: &str, sectors: usize) -> Result<()> {
        let id = self.id(name)?;
        self.contents(name)?.begin_expansion(sectors);
        self.cluster.leader.expand_volume(&id, (sectors * SECTOR) as u64).await?;
        self.contents(name)?.expand(sectors);
        let Some(node) = self.attached_node(name) else { return Ok(()) };
        // Only a new connection has the new size, and it may lead to another attachment.
        self.flush(name).await?;
        self.attachments.remove(name);
        let client = self.cluster.node(node)?;
        client.resize_device(&id).await?;
        let socket = client.get_attachment(&id).await?.nbd_socket;
        let mut connection = Connection::open(&socket, &id).await?;
        let image = connection.read_all().await?;
        self.contents(name)?.observe(&image).with_context(|| name.to_owned())?;
        self.attachments.insert(name.into(), Attachment { node, connection });
        Ok(())
    }
}
