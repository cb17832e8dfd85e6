#![allow(clippy::unwrap_used)]

use super::*;
use std::sync::mpsc;

const INTERVAL: Duration = Duration::from_millis(500);

fn observed(on_hang: OnHang) -> (Pulse, Observed) {
    let watchdog = Watchdog::default();
    let pulse = watchdog.watch("one", on_hang);
    let observed = lock(&watchdog.0).pop().unwrap();
    (pulse, observed)
}

/// Checks until there is a finding, and returns it with the simulated time that had passed.
fn found(observed: &mut Observed, queued: impl Fn(Duration) -> Duration) -> (Finding, Duration) {
    let timeouts = Timeouts::default();
    let mut passed = Duration::ZERO;
    loop {
        if let Some(finding) = observed.check(INTERVAL, || queued(passed), &timeouts) {
            return (finding, passed);
        }
        passed += INTERVAL;
        assert!(passed < Duration::from_secs(600), "the hang was never reported");
    }
}

#[test]
fn hung_thread_is_reported_once_after_its_timeout() {
    let timeouts = Timeouts::default();
    let never = |_| Duration::ZERO;
    let (pulse, mut one) = observed(OnHang::Exit);
    pulse.here();
    assert_eq!(found(&mut one, never), (Finding::Hung(OnHang::Exit), timeouts.work));
    assert_eq!(one.check(INTERVAL, || Duration::ZERO, &timeouts), None, "reported only once");
    pulse.beat();
    assert_eq!(found(&mut one, never).0, Finding::Hung(OnHang::Exit), "again after a beat");

    // A wait for a disk is reported early but has the longer timeout.
    let (pulse, mut one) = observed(OnHang::Exit);
    pulse.disk();
    assert_eq!(found(&mut one, never), (Finding::WaitingForDisk, timeouts.work));
    let rest = timeouts.disk - timeouts.work - INTERVAL;
    assert_eq!(found(&mut one, never), (Finding::Hung(OnHang::Exit), rest));

    let (pulse, mut one) = observed(OnHang::Abandon);
    pulse.beat();
    assert!(!pulse.is_abandoned());
    assert_eq!(found(&mut one, never).0, Finding::Hung(OnHang::Abandon));
    assert!(pulse.is_abandoned());
}

#[test]
fn idle_beating_or_starved_thread_is_not_reported() {
    let timeouts = Timeouts::default();
    let (pulse, mut one) = observed(OnHang::Exit);
    pulse.rest();
    for check in 0..1000_u32 {
        if check >= 500 {
            pulse.beat();
        }
        assert_eq!(one.check(INTERVAL, || Duration::ZERO, &timeouts), None);
    }
    // The thread is always runnable but never runs, as behind a thread of higher priority.
    for check in 0..1000_u32 {
        assert_eq!(one.check(INTERVAL, || INTERVAL * check, &timeouts), None);
    }
    // A thread that gets a CPU half of the time hangs after twice the timeout.
    let half = |passed| INTERVAL * 1000 + passed / 2;
    assert_eq!(found(&mut one, half).1, timeouts.work * 2 - INTERVAL * 2);
}

/// Real threads, and a real clock.
#[test]
fn only_the_thread_that_hangs_is_reported() {
    let watchdog = Watchdog::default();
    let (found, findings) = mpsc::channel();
    let ms = Duration::from_millis;
    let timeouts = Timeouts { interval: ms(20), work: ms(1000), disk: ms(2000) };
    let report = move |finding, name, stalled| {
        let _ = found.send((finding, name, stalled));
    };
    watchdog.start(timeouts, report).unwrap();
    let (end, ended) = mpsc::channel::<()>();
    let moving = watchdog.watch("moving", OnHang::Exit);
    let mover = std::thread::spawn(move || {
        moving.here();
        while ended.recv_timeout(ms(5)) == Err(mpsc::RecvTimeoutError::Timeout) {
            moving.beat();
        }
    });
    let gone = watchdog.watch("gone", OnHang::Exit);
    gone.here();
    drop(gone);
    let hanging = watchdog.watch("hanging", OnHang::Abandon);
    hanging.here();
    let (finding, name, stalled) = findings.recv().unwrap();
    assert_eq!((finding, name), (Finding::Hung(OnHang::Abandon), "hanging"));
    assert!(stalled >= timeouts.work && hanging.is_abandoned());
    drop(end);
    mover.join().unwrap();
    drop(watchdog);
    assert!(findings.recv().is_err(), "the watchdog exits without another finding");
}
