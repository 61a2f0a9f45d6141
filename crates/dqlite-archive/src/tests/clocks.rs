//! The leader's clock is wrong for a while.

use super::*;

const YEAR_MS: i64 = 365 * 86_400_000;

#[test]
fn times_around_a_jump_name_their_own_points() {
    for (error, is_idle) in [
        (YEAR_MS, true),
        (YEAR_MS, false),
        (-500_000, true),
        (-500_000, false),
    ] {
        let (mut model, memory) = mixed();
        let archive = memory.archive();
        for (error, is_idle) in [(error, is_idle), (0, false)] {
            (model.clock_error, model.is_idle) = (error, is_idle);
            let warnings = model.archive(&archive, 1).unwrap();
            assert!(
                warnings.iter().any(|it| it.contains("has jumped")),
                "{warnings:?}"
            );
            model.check(&archive, Time(0));
            archive.compact(Duration::from_mins(1)).unwrap();
        }
        model.check(&archive, Time(0));
        let inventory = sound(&archive);
        assert_eq!(
            (inventory.gaps().count(), inventory.setbacks().count()),
            (1, 1)
        );
    }
}

#[test]
fn time_that_was_shown_twice_lists_both_points() {
    let (mut model, memory) = mixed();
    let (archive, time) = (memory.archive(), model.now.minus(Duration::from_secs(2)));
    let first = model.states[&time]["app"].clone();
    model.clock_error = -3000;
    model.archive(&archive, 3).unwrap();
    let error = restore(&archive, "app", time).unwrap_err().to_string();
    for (number, pages) in [(10, &first), (13, &model.states[&time]["app"])] {
        assert!(
            error.contains(&format!("point {number} at {time}")),
            "{error}"
        );
        let restored = restore_to(&archive, "app", Target::Point(number)).unwrap();
        assert!(restored == pages.as_flattened());
    }
    model.check(&archive, model.shown());
    for number in [0, 17] {
        let restored = restore_to(&archive, "app", Target::Point(number));
        assert!(matches!(restored, Err(Error::NotCovered(_))));
    }
}

#[test]
fn retention_counts_only_time_that_has_passed() {
    let keep = Duration::from_mins(1);
    // The wrong clock is that of the same machine or of another one, and is corrected or stays.
    for (boot, last_error) in [(1, 0), (2, 0), (1, YEAR_MS), (2, YEAR_MS)] {
        let (mut model, memory) = mixed();
        let archive = memory.archive();
        for error in [YEAR_MS, last_error] {
            (model.boot, model.clock_error) = (boot, error);
            model.archive(&archive, 1).unwrap();
            archive.compact(keep).unwrap();
            assert_eq!(archive.listing().unwrap().origin(), None);
        }
        let kept = model.shown();
        model.now = model.now.plus(keep);
        model.archive(&archive, 1).unwrap();
        archive.compact(keep).unwrap();
        assert!(archive.listing().unwrap().origin().unwrap().last >= 14);
        assert!(
            restore(&archive, "app", kept).unwrap() == model.states[&kept]["app"].as_flattened()
        );
    }
}
