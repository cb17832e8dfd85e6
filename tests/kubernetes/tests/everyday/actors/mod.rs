//! Plays each actor against the table "What each actor can do" of docs/reference/permissions.md.
//! Every row must be played, and every refusal must be for the expected reason.

mod certificates;
mod pods;
mod stage;
mod tokens;
mod users;

use kubernetes::fixture::Fixture;
use stage::Stage;

#[test]
fn each_actor_can_do_what_the_security_guide_says() {
    let Some(cluster) = Fixture::find("each_actor_can_do_what_the_security_guide_says") else {
        return;
    };
    let mut stage = Stage::new(cluster);
    tokens::play(&mut stage);
    pods::play(&mut stage);
    users::play(&mut stage);
    certificates::play(&mut stage);
    stage.finish();
}
