use elastickv_sys::clock::Clock;
use elastickv_test_support::clock::ManualClock;
use proptest::prelude::*;

use super::*;

const START: u64 = 1_700_000_000_000;

fn ms(ms: u64) -> Timestamp {
    Timestamp::from_unix_ms(ms)
}

fn clocks() -> (Arc<ManualClock>, HybridClock) {
    let manual = ManualClock::at_unix_ms(START);
    (manual.clone(), HybridClock::new(manual))
}

fn next_timestamp(clock: &HybridClock) -> Timestamp {
    clock.allocate(1, Timestamp::MAX).unwrap().first
}

#[test]
fn timestamps_increase_despite_wall_clock_jumps() {
    let (manual, clock) = clocks();
    let first = next_timestamp(&clock);
    assert_eq!(first, ms(START));
    manual.jump_to_unix_ms(START - 3_600_000);
    let second = next_timestamp(&clock);
    assert_eq!(second, first.next().unwrap());
    manual.advance(Duration::from_millis(5));
    assert_eq!(next_timestamp(&clock), ms(START + 5));
    manual.jump_to_unix_ms(START + 3_600_000);
    assert_eq!(next_timestamp(&clock).unix_ms(), START + 5);
}

#[test]
fn skew_has_the_sign_of_the_wall_clock_jump() {
    let (manual, clock) = clocks();
    manual.advance(Duration::from_secs(100));
    assert_eq!(clock.skew_ms(), 0);
    manual.jump_to_unix_ms(START + 100_000 - 3_600_000);
    assert_eq!(clock.skew_ms(), -3_600_000);
    manual.jump_to_unix_ms(START + 100_501);
    assert_eq!(clock.skew_ms(), 501);
}

#[test]
fn a_wrong_system_clock_leaves_no_trace_after_the_first_synchronization() {
    let clock = HybridClock::unsynchronized(ManualClock::at_unix_ms(START + 3_600_000));
    clock.now();
    clock.advance_to(ms(START + 100));
    clock.synchronize(-3_600_000, Duration::ZERO);
    assert_eq!((clock.wall_time(), clock.now(), clock.skew_ms()), (ms(START), ms(START + 100), 3_600_000));
}

#[test]
fn only_a_step_interrupts_the_observed_period() {
    let manual = ManualClock::at_unix_ms(START);
    let clock = HybridClock::unsynchronized(manual.clone());
    assert_eq!(clock.observed_period(), None);
    clock.synchronize(100, Duration::ZERO);
    manual.advance(Duration::from_secs(1));
    clock.synchronize(900, Duration::ZERO);
    assert_eq!(clock.observed_period(), Some(ms(START + 100)..=ms(START + 2_000)));
    clock.synchronize(60_000, Duration::ZERO);
    assert_eq!(clock.observed_period(), Some(ms(START + 62_000)..=ms(START + 62_000)));
}

#[test]
fn after_a_negative_correction_the_clock_continues_at_half_speed() {
    let (manual, clock) = clocks();
    next_timestamp(&clock);
    clock.synchronize(-1_000, Duration::ZERO);
    manual.advance(Duration::from_millis(100));
    assert_eq!((clock.wall_time(), clock.now()), (ms(START - 900), ms(START + 50)));
}

#[test]
fn an_advanced_clock_runs_at_half_speed_until_wall_time_catches_up() {
    let (manual, clock) = clocks();
    clock.advance_to(ms(START + 10_000));
    assert!(next_timestamp(&clock) > ms(START + 10_000));
    manual.advance(Duration::from_secs(4));
    assert_eq!(next_timestamp(&clock), ms(START + 12_000), "half speed");
    manual.advance(Duration::from_secs(16));
    assert_eq!(next_timestamp(&clock), ms(START + 20_000), "wall time has caught up");
    manual.advance(Duration::from_secs(7));
    assert_eq!((next_timestamp(&clock), clock.wall_time()), (ms(START + 27_000), ms(START + 27_000)));
}

#[test]
fn advancing_to_a_past_time_changes_nothing() {
    let (manual, clock) = clocks();
    clock.advance_to(ms(START + 10_000));
    manual.advance(Duration::from_secs(2));
    clock.advance_to(ms(START + 10_500));
    assert_eq!(next_timestamp(&clock), ms(START + 11_000));
}

/// A clock that stopped and waited for wall time would soon run out of timestamps.
#[test]
fn an_advanced_clock_does_not_run_out_of_timestamps() {
    let (manual, clock) = clocks();
    clock.advance_to(ms(START + 10_000));
    for _ in 0..1_000 {
        manual.advance(Duration::from_millis(1));
        clock.allocate(10_000, ms(START + 10_501)).expect("half a second, ten million timestamps");
    }
}

#[test]
fn allocation_fails_beyond_the_limit_or_the_last_timestamp() {
    let clock = HybridClock::new(ManualClock::at_unix_ms(10));
    assert_eq!(clock.allocate(1, ms(9)), None);
    let below = clock.allocate(3, Timestamp::from_u64(ms(10).get() + 2)).unwrap();
    assert_eq!((below.first, below.last.get()), (ms(10), ms(10).get() + 2));
    assert_eq!(clock.allocate(1, below.last), None);
    clock.advance_to(Timestamp::MAX);
    assert_eq!(clock.allocate(1, Timestamp::MAX), None);
    assert_eq!(clock.now(), Timestamp::MAX);
}

#[derive(Clone, Debug)]
enum Event {
    Advance(u64),
    Jump(u64),
    Raise(i64),
    Read,
    Allocate(u64, i64),
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0u64..20_000).prop_map(Event::Advance),
        2 => (0..2 * START).prop_map(Event::Jump),
        2 => (-20_000i64..20_000).prop_map(Event::Raise),
        2 => Just(Event::Read),
        6 => (1u64..200_000, -5_000i64..20_000).prop_map(|(count, limit)| Event::Allocate(count, limit)),
    ]
}

fn near(wall: Timestamp, ms: i64) -> Timestamp {
    match ms < 0 {
        true => wall.saturating_sub_ms(ms.unsigned_abs()),
        false => wall.saturating_add_ms(ms.unsigned_abs()),
    }
}

proptest! {
    #[test]
    fn timestamps_always_increase_within_their_limits(events in prop::collection::vec(event(), 1..200)) {
        let (manual, clock) = clocks();
        let mut above = Timestamp::ZERO;
        // An upper bound for the clock. The clock gets ahead of wall time when it is raised, or when it uses up the
        // timestamps of one millisecond.
        let mut highest = ms(START);
        for event in events {
            match event {
                Event::Advance(by) => manual.advance(Duration::from_millis(by)),
                Event::Jump(to) => manual.jump_to_unix_ms(to),
                Event::Raise(to) => {
                    let to = near(clock.wall_time(), to);
                    clock.advance_to(to);
                    above = above.max(to);
                    highest = highest.max(to);
                }
                Event::Read => {
                    let now = clock.now();
                    prop_assert!(now >= above && now >= clock.wall_time());
                    above = now;
                }
                Event::Allocate(count, limit) => {
                    let limit = near(clock.wall_time(), limit);
                    let Some(range) = clock.allocate(count, limit) else {
                        prop_assert!(clock.now().checked_add(count).unwrap() > limit);
                        above = above.max(clock.now());
                        continue;
                    };
                    prop_assert!(range.first > above && range.last <= limit);
                    prop_assert_eq!(range.last.get() - range.first.get() + 1, count);
                    above = range.last;
                    highest = highest.max(range.last);
                }
            }
            let run = manual.now().since(MonotonicTime::default());
            let bound = highest.saturating_add_ms(millis(run) + 1);
            prop_assert!(clock.now() <= bound, "the clock is further ahead than any event explains");
            above = above.max(clock.now());
        }
    }

    #[test]
    fn wall_time_needs_2n_ms_to_catch_up_with_a_clock_n_ms_ahead(lead in 2u64..100_000, part in 0.0f64..1.0) {
        let (manual, clock) = clocks();
        clock.advance_to(ms(START + lead));
        let run = (2.0 * lead as f64 * part) as u64;
        manual.advance(Duration::from_millis(run));
        let elapsed = clock.now().unix_ms() - START;
        prop_assert!((lead + run / 2..=lead + run.div_ceil(2)).contains(&elapsed), "{elapsed}");
        manual.advance(Duration::from_millis(2 * lead - run));
        prop_assert_eq!(clock.now(), clock.wall_time());
    }
}
