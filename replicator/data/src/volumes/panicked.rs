//! Replaces an engine that has panicked. None of its state is used again.

use super::{Pending, Volumes, respond};
use crate::command::DataError;
use crate::context::Context;
use engine::{Engine, Input, Output};
use std::mem;
use types::{IoError, VolumeId};

impl Volumes {
    /// Gives the volume an engine that has failed, and appends the outputs that the old one still
    /// owed. Every request gets an error, so the kernel resends none of them.
    pub(crate) fn replace_panicked(
        &mut self,
        cx: &mut Context,
        id: VolumeId,
        reason: &str,
        outputs: &mut Vec<Output>,
    ) {
        let Some(volume) = self.attached.get_mut(&id) else { return };
        volume.engine = Engine::new(volume.spec.clone());
        volume.engine.step(cx.now(), Input::Fenced, &mut Vec::new());
        volume.panic = Some(reason.to_owned());
        volume.pending.fail_operations(&DataError::Engine(reason.to_owned()));

        outputs.extend(volume.links.keys().map(|link| Output::Disconnect { link: *link }));
        outputs.push(Output::Failed { reason: reason.to_owned() });
        let unanswered = volume.unanswered.iter();
        outputs.extend(unanswered.map(|id| Output::Complete { id: *id, result: Err(IoError::Io) }));
        if volume.pending.stop.is_some() {
            outputs.push(Output::Stopped { clean: false });
        }
        for output in outputs {
            volume.share.observe(&mut self.shared, cx, id, output);
        }
    }
}

impl Pending {
    /// Fails the comparisons, snapshots and reverts. Block requests are completed through the outputs.
    fn fail_operations(&mut self, error: &DataError) {
        self.barriers.clear();
        for answer in mem::take(&mut self.compares).into_values() {
            respond(Some(answer), Err(error.clone()));
        }
        for answer in mem::take(&mut self.snapshots).into_values() {
            respond(Some(answer), Err(error.clone()));
        }
        for answer in mem::take(&mut self.reverts).into_values() {
            respond(Some(answer), Err(error.clone()));
        }
    }
}
