//! Reports problems with a volume as Kubernetes Events on its claim and pods.

use crate::service::NodeService;
use client::api::Notice;
use core::time::Duration;
use types::VolumeId;

/// An Event is best effort and must not delay the operation for long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest message, in bytes.
const MAX_MESSAGE: usize = 1024;

impl NodeService {
    /// Reports a warning about `volume`. `reason` is an UpperCamelCase Event reason. The message is
    /// also logged, in case it cannot be delivered.
    pub(crate) async fn report_event(&self, volume: VolumeId, reason: &str, message: &str) {
        tracing::warn!(%volume, reason, message);
        let notice = Notice {
            volume_id: volume.to_string(),
            reason: reason.to_owned(),
            message: message[..message.floor_char_boundary(MAX_MESSAGE)].to_owned(),
            warning: true,
            unix_ms: 0,
        };
        if let Err(error) = self.client.with_deadline(REPORT_TIMEOUT).report(notice).await {
            tracing::warn!(%volume, reason, %error, "cannot report the event");
        }
    }
}
