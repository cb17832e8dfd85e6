//! `--undo` and `--finish`, each of which gives up one of a claim's two volumes.

use super::record::{Exchange, RETAIN, Record};
use super::run::Run;
use super::seen::Seen;
use super::{claims, survey};
use crate::connection::kubectl::Kubectl;
use crate::terminal::confirm::Confirmation;
use crate::terminal::output::Output;
use anyhow::{Context as _, Result, bail, ensure};
use health::moves::Phase;
use serde_json::json;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Undo,
    Finish,
}

/// The phase with which a move begins to end, and what that does.
struct Decision {
    phase: Phase,
    consequence: String,
}

impl Ending {
    /// Asks once, and then ends all `moves`.
    pub async fn apply(
        self,
        kubectl: &Kubectl,
        moves: Vec<Record>,
        confirmation: Confirmation,
        output: Output,
    ) -> Result<()> {
        ensure!(!moves.is_empty(), "no selected claim is being moved; see `holdfast claim status`");
        let mut decided = Vec::new();
        for known in &moves {
            let seen = Seen::read(kubectl, known).await?.context("the move has just ended")?;
            let Decision { phase, consequence } = self.decide(&seen)?;
            if phase == Phase::Reverting {
                survey::check_recreation(kubectl, &claims::on_old_volume(&seen.record)?).await?;
            }
            eprintln!("Claim {}: {consequence}.", known.status.full_name());
            decided.push((seen.record, phase));
        }
        if !confirmation.ask("This cannot be undone.")? {
            return Ok(());
        }
        for (mut record, phase) in decided {
            // This fails if the move has gone on while the user was reading.
            record.save(kubectl, phase)?;
            let may_stop_pods = phase == Phase::Reverting || record.status.phase.holds_pods();
            record.status.phase = phase;
            let mut run = Run::new(kubectl, record);
            run.complete().await?;
            if may_stop_pods {
                run.await_pods().await?;
            }
            report(&run.record, output)?;
        }
        Ok(())
    }

    fn decide(self, seen: &Seen) -> Result<Decision> {
        let record = &seen.record;
        let claim = record.status.full_name();
        let old = record.old_volume();
        let (phase, consequence) = match (self, record.status.phase) {
            (
                Self::Undo,
                Phase::Copying | Phase::Stopping | Phase::Completing | Phase::Cancelling,
            ) => (Phase::Cancelling, format!("stays on volume {old}, and the copy is dropped")),
            (Self::Undo, Phase::Exchanging | Phase::Starting | Phase::Moved | Phase::Reverting) => {
                let consequence = format!(
                    "its pods are stopped, and it goes back to volume {old}. EVERYTHING THAT WAS \
                     WRITTEN SINCE THE MOVE IS DROPPED"
                );
                (Phase::Reverting, consequence)
            }
            (Self::Undo, Phase::Finishing) => {
                bail!("the move of claim {claim} is being finished; continue with --finish")
            }
            (Self::Finish, Phase::Moved | Phase::Finishing) => {
                let exchange = record.exchange()?;
                let new = &exchange.new_volume;
                ensure!(
                    seen.is_bound_to(new),
                    "claim {claim} is no longer bound to volume {new}, so both {new} and {old} are \
                     kept; bind the one that you need to a claim, and delete the other"
                );
                (Phase::Finishing, fate(old, &exchange.old_reclaim_policy))
            }
            (Self::Finish, phase) => bail!(
                "the move of claim {claim} is at the step {phase:?}; first continue it with \
                 `holdfast claim move {claim}`"
            ),
        };
        Ok(Decision { phase, consequence })
    }
}

/// What becomes of a volume that is given up.
fn fate(volume: &str, reclaim_policy: &str) -> String {
    if reclaim_policy == RETAIN {
        format!("volume {volume} is kept by its reclaim policy; delete it and its data by hand")
    } else {
        format!("volume {volume} is deleted")
    }
}

/// Prints the result of a move that has ended.
pub fn report(record: &Record, output: Output) -> Result<()> {
    let claim = record.status.full_name();
    let is_finished = record.status.phase == Phase::Finishing;
    let class = if is_finished { &record.status.to } else { &record.status.from };
    if output.json {
        return output.line(&json!({"claim": claim, "class": class}).to_string());
    }
    let other = match &record.details.exchange {
        Some(exchange) if is_finished => fate(record.old_volume(), &exchange.old_reclaim_policy),
        Some(Exchange { new_volume, .. }) => format!(
            "volume {new_volume} is retained. If the application works, have it deleted with:\n  \
             kubectl patch pv {new_volume} -p '{{\"spec\": {{\"persistentVolumeReclaimPolicy\": \"Delete\"}}}}'"
        ),
        None => "the temporary claim is deleted".into(),
    };
    output.line(&format!("Claim {claim} is in class {class}; {other}"))
}
