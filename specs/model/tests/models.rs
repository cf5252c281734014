//! With all rules every property holds. Without any one of them, some property breaks.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use duet_model::{
    explore::Verdict,
    rules::{Rule, Rules},
    settings::{COUNTEREXAMPLES, Setting, Size},
};

fn holds(setting: Setting, rules: Rules) {
    match setting.check(Size::Small, rules, 2) {
        Verdict::Holds { states } => println!("{setting:?}: {states} states"),
        Verdict::Broken { property, timeline } => {
            panic!("{setting:?}: {property} is broken:\n{}", timeline.join("\n"));
        }
    }
}

/// Returns the counterexample of each rule that the setting covers.
fn breaks(setting: Setting) -> Vec<(Rule, String)> {
    let mut timelines = Vec::new();
    for (rule, _, property) in COUNTEREXAMPLES.iter().filter(|(_, of, _)| *of == setting) {
        let timeline = setting.timeline(*rule, property);
        let timeline =
            timeline.unwrap_or_else(|| panic!("{setting:?} without {rule:?}: {property:?} does not break"));
        println!("{setting:?} without {rule:?}:\n{timeline}");
        timelines.push((*rule, timeline));
    }
    timelines
}

fn breaks_as_documented(setting: Setting) {
    for (rule, timeline) in breaks(setting) {
        assert!(
            concat!(
                include_str!("../../switch-rules.md"),
                include_str!("../../catalog.md"),
                include_str!("../../recovery.md")
            )
            .contains(&timeline),
            "specs/ does not tell this of {rule:?} (`cargo run -p duet-model -- timelines`):\n{timeline}"
        );
    }
}

macro_rules! settings {
    (long { $($name:ident: $setting:ident;)* } quick { $($quick_name:ident: $quick:ident;)* }) => {
        mod with_all_rules_every_property_holds {
            use super::*;
            $(#[test] #[ignore = "make test-all: takes long"] fn $name() { holds(Setting::$setting, Rules::all()); })*
            $(#[test] fn $quick_name() { holds(Setting::$quick, Rules::all()); })*
        }

        mod without_any_one_rule_a_property_breaks {
            use super::*;
            $(#[test] #[ignore = "make test-all: takes long"] fn $name() { breaks_as_documented(Setting::$setting); })*
            $(#[test] fn $quick_name() { breaks(Setting::$quick); })*
        }

        #[test]
        fn every_setting_is_explored() {
            assert_eq!(Setting::ALL, [$(Setting::$setting,)* $(Setting::$quick,)*]);
        }
    };
}

settings! {
    long {
        one_copy: OneCopy;
        two_copies: TwoCopies;
        three_copies: ThreeCopies;
        five_members: FiveMembers;
        distant_one_copy: DistantOneCopy;
        distant_two_copies: DistantTwoCopies;
        to_eventual: ToEventual;
        late: Late;
        retry: Retry;
        token: Token;
        voters: Voters;
        recovery: Recovery;
    }
    quick {
        deferred_replay: DeferredReplay;
        deferred_crash: DeferredCrash;
        deferred_switch: DeferredSwitch;
        deferred_restore: DeferredRestore;
        deferred_recover: DeferredRecover;
        deferred_retry: DeferredRetry;
        deferred_rivals: DeferredRivals;
        unconfirmed_time: UnconfirmedTime;
        range_deletes: RangeDeletes;
        ttl_changes: TtlChanges;
    }
}

#[test]
fn every_rule_has_its_counterexample_or_is_for_speed() {
    for rule in Rule::ALL {
        let shown = COUNTEREXAMPLES.iter().any(|(other, ..)| other == rule);
        assert_ne!(shown, Rule::FOR_SPEED.contains(rule), "{rule:?}");
    }
    for number in 0..=17 {
        assert!(COUNTEREXAMPLES.iter().any(|(rule, ..)| rule.number() == number), "rule {number}");
    }
}

#[test]
#[ignore = "make test-all: takes long"]
fn rules_for_speed_are_not_needed_for_more() {
    for rule in Rule::FOR_SPEED {
        holds(Setting::OneCopy, Rules::without(*rule));
        holds(Setting::ThreeCopies, Rules::without(*rule));
    }
}
