//! The complete table of transitions, and what each state means. A `+` marks a device that is optional.

use super::*;

const EPOCH: Epoch = Epoch(7);
const INSTANCE: EngineInstance = EngineInstance(uuid::Uuid::from_u128(1));
/// The migration in which the attachment is the source.
const AWAY: EngineInstance = EngineInstance(uuid::Uuid::from_u128(2));

fn attachment(name: &str) -> Attachment<()> {
    let device = name.ends_with('+').then_some(());
    let reason = String::new();
    let state = match name.trim_end_matches('+') {
        "Engine" => State::Engine,
        "Serving" => State::Serving(()),
        "Failed" => State::Failed { device, reason },
        "Target" => State::Target { device },
        "Switching" => State::Switching(()),
        "HandingOver" => State::HandingOver { device: (), migration: AWAY },
        "Source" => State::Source { device: (), migration: AWAY, flushed: true },
        "Stranded" => State::Stranded { device, reason },
        "Suspended" => State::Suspended,
        other => panic!("no state {other}"),
    };
    Attachment { epoch: EPOCH, instance: INSTANCE, state }
}

fn name(attachment: &Attachment<()>) -> &'static str {
    match attachment.state {
        State::Engine => "Engine",
        State::Serving(()) => "Serving",
        State::Failed { device: None, .. } => "Failed",
        State::Failed { .. } => "Failed+",
        State::Target { device: None } => "Target",
        State::Target { .. } => "Target+",
        State::Switching(()) => "Switching",
        State::HandingOver { .. } => "HandingOver",
        State::Source { .. } => "Source",
        State::Stranded { device: None, .. } => "Stranded",
        State::Stranded { .. } => "Stranded+",
        State::Suspended => "Suspended",
    }
}

fn event(name: &str, of: &Attachment<()>) -> Event<()> {
    let reason = String::new();
    match name {
        "AddDevice" => Event::AddDevice(()),
        "RemoveDevice" => Event::RemoveDevice,
        "Fail" => Event::Fail { epoch: EPOCH, reason },
        "Switch" => Event::Switch(EPOCH.next()),
        "EndDiversion" => Event::EndDiversion,
        "HandOver" => Event::HandOver { migration: AWAY },
        "EngineStopped" => Event::EngineStopped { clean: true },
        "EndMigration" => {
            Event::EndMigration { migration: of.migration().unwrap_or(INSTANCE), reason }
        }
        other => panic!("no event {other}"),
    }
}

const TRANSITIONS: &str = "\
    from        AddDevice RemoveDevice Fail      Switch    EndDiversion HandOver    EngineStopped EndMigration
    Engine      Serving   Engine       Failed    -         -            -           -             -
    Serving     -         Engine       Failed+   -         -            HandingOver -             -
    Failed      Failed+   Failed       -         -         -            -           -             -
    Failed+     -         Failed       -         -         -            HandingOver -             -
    Target      Target+   Stranded     Stranded  -         -            -           -             Stranded
    Target+     -         Stranded     Stranded+ Switching -            -           -             Stranded+
    Switching   -         Engine       Failed+   -         Serving      -           -             -
    HandingOver -         Stranded     -         -         -            -           Source        Stranded+
    Source      -         Stranded     -         -         -            -           -             Stranded+
    Stranded    Stranded+ Stranded     -         -         -            -           -             -
    Stranded+   -         Stranded     -         -         -            -           -             -
    Suspended   -         -            -         -         -            -           -             -";

fn all_states() -> impl Iterator<Item = Attachment<()>> {
    TRANSITIONS.lines().skip(1).filter_map(|row| row.split_whitespace().next()).map(attachment)
}

#[test]
fn each_event_leads_to_the_state_in_the_table() {
    let mut rows = TRANSITIONS.lines().map(|row| Vec::from_iter(row.split_whitespace()));
    let events = rows.next().expect("a heading");
    for row in rows {
        let before = attachment(row[0]);
        for (event_name, expected) in events.iter().zip(&row).skip(1) {
            let after = before.after(event(event_name, &before));
            assert_eq!(after.as_ref().map_or("-", name), *expected, "{event_name} in {}", row[0]);
        }
    }
}

#[test]
fn late_report_about_another_epoch_or_migration_changes_nothing() {
    let other = EngineInstance(uuid::Uuid::from_u128(3));
    for before in all_states() {
        let failure = Event::Fail { epoch: Epoch(6), reason: String::new() };
        let end = Event::EndMigration { migration: other, reason: String::new() };
        assert!(before.after(failure).is_none(), "{}", name(&before));
        assert!(before.after(end).is_none(), "{}", name(&before));
        assert_eq!(before.route(other), Route::Fail, "{}", name(&before));
    }
}

#[test]
fn target_takes_the_epoch_of_its_engine() {
    let switched = attachment("Target+").after(Event::Switch(Epoch(9))).expect("it switches");
    assert_eq!(switched.epoch, Epoch(9));
}

#[test]
fn source_reports_a_flush_only_if_its_engine_closed_cleanly() {
    for clean in [false, true] {
        let source = attachment("HandingOver").after(Event::EngineStopped { clean });
        assert_eq!(
            source.map(|source| source.route(AWAY)),
            Some(Route::Forward { flushed: clean })
        );
    }
}

#[test]
fn each_state_says_where_requests_go_and_whether_its_device_can_write() {
    const FORWARD: Route = Route::Forward { flushed: true };
    for (state, migration, route, is_writable, has_engine) in [
        ("Serving", INSTANCE, Route::Engine, true, true),
        ("Failed+", INSTANCE, Route::Fail, false, true),
        ("Target", INSTANCE, FORWARD, false, false),
        ("Target+", INSTANCE, FORWARD, true, false),
        ("Switching", INSTANCE, Route::Wait, true, true),
        ("HandingOver", AWAY, Route::Wait, false, false),
        ("Source", AWAY, FORWARD, false, false),
        // It came here by one migration, and has left by the next.
        ("Source", INSTANCE, Route::Fail, false, false),
        ("Stranded+", INSTANCE, Route::Fail, false, false),
        ("Stranded+", AWAY, Route::Fail, false, false),
        // The kernel sends the request again, and must not have seen it fail.
        ("Suspended", INSTANCE, Route::Wait, false, false),
    ] {
        let attachment = attachment(state);
        assert_eq!(attachment.route(migration), route, "{state}");
        assert_eq!(attachment.writable_device().is_some(), is_writable, "{state}");
        assert_eq!(attachment.has_engine(), has_engine, "{state}");
    }
}
