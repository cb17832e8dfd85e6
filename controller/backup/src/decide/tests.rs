#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::parse;
use serde_json::json;

/// A time on 1 January 2026, or with `DAY ` in front on another day of that month.
fn at(time: &str) -> Timestamp {
    let (day, time) = time.split_once(' ').unwrap_or(("01", time));
    format!("2026-01-{day}T{time}Z").parse().unwrap()
}

/// `a+b c` stands for two groups.
fn groups(text: &str) -> Vec<Group> {
    let group = |text: &str| text.split('+').map(|claim| (claim.into(), claim.into())).collect();
    text.split_whitespace().map(group).collect()
}

/// An hourly schedule that works on two groups at a time.
struct Case {
    spec: Spec,
    status: ScheduleStatus,
    groups: Vec<Group>,
}

impl Case {
    fn new(claims: &str, maintenance: &[Work]) -> Self {
        let spec = Spec {
            revision: "1".into(),
            run_now: String::new(),
            timetable: Timetable::new("0 * * * *", "").unwrap(),
            concurrency: 2,
            maintenance: maintenance.to_vec(),
        };
        Self { spec, status: ScheduleStatus::default(), groups: groups(claims) }
    }

    /// One pass of the controller. `outcomes` is a list such as `a:done b:failed`.
    fn pass(&mut self, time: &str, outcomes: &str) {
        let now = at(time);
        let mut facts = Facts::default();
        for step in self.status.steps.iter().filter(|step| step.running) {
            let prefix = format!("{}:", step.title());
            let outcome = match outcomes.split(' ').find_map(|word| word.strip_prefix(&prefix)) {
                Some("done") => Outcome::Done { warning: None },
                Some("failed") => Outcome::Failed("denied".into()),
                Some("blocked") => Outcome::Blocked("no leader".into()),
                progress => Outcome::Running { progress: progress.map(String::from) },
            };
            facts.outcomes.insert(step.name.clone(), outcome);
        }
        if is_due(&self.spec, &self.status, now) {
            facts.groups = Some(self.groups.clone());
        }
        let status = advance(&self.spec, self.status.clone(), facts, now);
        self.status = parse(json!(status));
        assert_eq!(self.status, status, "the status is not read back as it was written");
    }

    /// The steps: `[a]` is running, and `a!` has an error.
    fn steps(&self) -> String {
        let show = |step: &Step| {
            let mark = if step.error.is_empty() { "" } else { "!" };
            let text = format!("{}{mark}", step.title());
            if step.running { format!("[{text}]") } else { text }
        };
        Vec::from_iter(self.status.steps.iter().map(show)).join(" ")
    }

    /// Each row has the time and the outcomes of a pass, and the steps after it.
    #[track_caller]
    fn expect(&mut self, rows: &[(&str, &str, &str)]) {
        for (time, outcomes, steps) in rows {
            self.pass(time, outcomes);
            assert_eq!(self.steps(), *steps, "at {time}, after {outcomes:?}");
        }
    }
}

#[test]
fn run_takes_a_few_groups_at_once_and_then_verifies_and_prunes() {
    let mut case = Case::new("a b+c d", &[Work::Verify, Work::Prune]);
    case.expect(&[
        ("00:10", "", "[a] [b] d verifying pruning"),
        ("00:11", "b:done a:5%", "[a] [d] verifying pruning"),
    ]);
    assert_eq!(case.status.state, Some(ScheduleState::Running));
    assert_eq!(case.status.progress, "1 of 3 groups done; a: 5%");
    case.expect(&[
        ("00:12", "a:done", "[d] verifying pruning"),
        ("00:13", "d:done", "[verifying] pruning"),
        ("00:14", "verifying:done", "[pruning]"),
    ]);
    assert_eq!(case.status.last_success_time, None);
    case.expect(&[("00:15", "pruning:done", ""), ("00:59", "", "")]);
    assert_eq!(case.status.state, Some(ScheduleState::Idle));
    assert_eq!(case.status.last_success_time, Some(at("00:10")));
    assert_eq!(case.status.next_time, Some(at("01:00")));
}

#[test]
fn large_claim_delays_no_other_and_does_not_starve_maintenance() {
    let mut case = Case::new("big small", &[Work::Prune]);
    case.expect(&[
        ("00:00", "", "[big] [small] pruning"),
        ("00:01", "small:done", "[big] pruning"),
        ("01:00", "", "[big] pruning big [small]"),
        ("01:01", "small:done", "[big] pruning big"),
        ("02:00", "", "[big] pruning big [small]"),
        ("02:01", "small:done", "[big] pruning big"),
        ("02:30", "big:done", "[pruning] big"),
        ("02:31", "", "[pruning] big"),
        ("02:32", "pruning:done", "[big]"),
    ]);
    assert_eq!(case.status.last_success_time, Some(at("00:00")));
}

#[test]
fn groups_that_a_run_has_not_reached_come_first_in_the_next() {
    Case::new("a b c d", &[])
        .expect(&[("00:00", "", "[a] [b] c d"), ("01:00", "a:done b:done", "[c] [d] a b")]);
}

#[test]
fn failed_group_delays_no_other_and_continues_with_its_snapshot() {
    let mut case = Case::new("a b", &[Work::Prune]);
    case.expect(&[("00:00", "", "[a] [b] pruning"), ("00:01", "b:done", "[a] pruning")]);
    let snapshot = case.status.steps[0].name.clone();
    case.expect(&[
        ("00:02", "a:failed", "a! [pruning]"),
        ("00:02:30", "pruning:done", "a!"),
        ("00:03", "", "[a!]"),
        ("00:04", "a:failed", "a!"),
        ("00:05", "", "a!"),
        ("00:06", "", "[a!]"),
        ("00:59", "a:failed", "a!"),
        ("01:00", "", "[a!] a [b] pruning"),
        ("01:01", "a:1% b:done", "[a!] a pruning"),
    ]);
    assert_eq!(case.status.state, Some(ScheduleState::Failing));
    assert_eq!(case.status.error, "a: denied");
    assert_eq!(case.status.last_success_time, None);
    assert_eq!(case.status.steps[0].name, snapshot);
    case.expect(&[("01:02", "a:2%", "[a] a pruning"), ("01:03", "a:done", "[a] pruning")]);
    assert_ne!(case.status.steps[0].name, snapshot);
    assert_eq!(case.status.error, "");
}

#[test]
fn failing_steps_do_not_take_the_places_of_the_others() {
    Case::new("a b c", &[]).expect(&[
        ("00:00", "", "[a] [b] c"),
        ("00:01", "a:failed b:failed", "a! b! [c]"),
        ("01:00", "c:done", "[a!] b! [c]"),
    ]);
    Case::new("a", &[Work::Verify, Work::Prune]).expect(&[
        ("00:00", "", "[a] verifying pruning"),
        ("00:01", "a:done", "[verifying] pruning"),
        ("00:02", "verifying:failed", "verifying! [pruning]"),
        ("00:59", "pruning:failed", "[verifying!] pruning!"),
        ("01:00", "verifying:done", "pruning! [a] verifying"),
    ]);
}

#[test]
fn blocked_step_says_why_and_fails_after_a_while() {
    let mut case = Case::new("a", &[]);
    case.expect(&[("00:00", "", "[a]"), ("00:01", "a:blocked", "[a]")]);
    assert_eq!(case.status.progress, "0 of 1 groups done; a: no leader");
    case.expect(&[
        ("00:02", "", "[a]"),
        ("00:10", "a:blocked", "[a]"),
        ("00:11", "a:blocked", "[a]"),
        ("00:12", "a:blocked", "a!"),
    ]);
}

#[test]
fn change_of_the_groups_ends_only_what_is_failing_or_not_selected() {
    for (outcome, selected, steps) in
        [("", "a b", "[a] a b"), ("a:failed", "a b", "[a] [b]"), ("", "b", "[b]"), ("", "", "")]
    {
        let mut case = Case::new("a+b", &[]);
        case.expect(&[("00:00", "", "[a]"), ("00:01", "", "[a]")]);
        case.groups = groups(selected);
        case.expect(&[("01:00", outcome, steps)]);
        assert_eq!(case.status.error, if selected.is_empty() { NO_CLAIMS } else { "" });
        assert_ne!(case.status.state, Some(ScheduleState::Failing));
    }
}

#[test]
fn run_is_due_by_time_change_request_or_a_wrong_clock() {
    // The last run began with revision 1, on the request "old".
    for (started, now, revision, run_now, expected) in [
        ("00:10", "00:59", "1", "old", false),
        ("00:10", "01:00", "1", "old", true),
        ("00:10", "09 00:00", "1", "old", true),
        ("00:10", "00:11", "2", "old", true),
        ("00:10", "00:11", "1", "new", true),
        ("00:10", "00:11", "1", "", false),
        ("00:10", "00:09", "1", "old", false),
        ("10 00:10", "00:10", "1", "old", true),
    ] {
        let mut case = Case::new("a", &[]);
        case.spec.run_now = "old".into();
        case.pass(started, "");
        case.spec.revision = revision.into();
        case.spec.run_now = run_now.into();
        assert_eq!(is_due(&case.spec, &case.status, at(now)), expected, "{started}, {now}");
        case.pass(now, "");
        assert!(!is_due(&case.spec, &case.status, at(now)), "{started}, {now}: due twice");
    }
}

#[test]
fn waits_that_began_under_a_wrong_clock_end() {
    let mut case = Case::new("a b", &[]);
    case.expect(&[("00:00", "", "[a] [b]"), ("00:01", "a:failed b:blocked", "a! [b]")]);
    case.status.steps[0].retry_time = Some(at("10 00:00"));
    case.status.steps[1].blocked_time = Some(at("10 00:00"));
    case.expect(&[("00:01:30", "b:blocked", "[a!] b!")]);
}

#[test]
fn invalid_schedule_keeps_its_work_and_a_suspended_one_drops_it() {
    let mut case = Case::new("a", &[]);
    case.expect(&[("00:00", "", "[a]"), ("00:01", "", "[a]")]);
    let snapshot = case.status.steps[0].name.clone();
    case.status = reject(case.status, "spec.target".into(), "");
    assert_eq!(case.status.state, Some(ScheduleState::Failing));
    assert_eq!(case.steps(), "a");
    case.expect(&[("00:02", "", "[a] a")]);
    assert_eq!(case.status.steps[0].name, snapshot);

    case.status = suspend(case.status, "");
    assert_eq!(case.status.state, Some(ScheduleState::Suspended));
    assert_eq!(case.steps(), "");
    case.expect(&[("00:03", "", "[a]")]);
}

#[test]
fn failing_target_fails_an_idle_schedule() {
    let mut case = Case::new("a", &[]);
    case.expect(&[("00:00", "", "[a]"), ("00:01", "a:done", "")]);
    let facts = Facts { target_error: Some("wrong region".into()), ..Facts::default() };
    case.status = advance(&case.spec, case.status, facts, at("00:02"));
    assert_eq!(case.status.state, Some(ScheduleState::Failing));
    assert_eq!(case.status.error, "wrong region");
}

#[test]
fn namespaces_take_turns() {
    Case::new("m/a m/b m/c n/a n/b", &[]).expect(&[
        ("00:10", "", "[m/a] m/b m/c [n/a] n/b"),
        ("00:11", "n/a:done", "[m/a] m/b m/c [n/b]"),
        ("00:12", "n/b:done", "[m/a] [m/b] m/c"),
    ]);
}
