//! Golden bytes of the catalog. Each case in `released_entries` is a key and a value that 0.3.0 has written, and their
//! meaning for this build. Together they cover each variant of each record. Never change the bytes.

use std::{error::Error, fmt::Debug};

use duet_proto::{
    DefaultQuota, History, NamespacePolicy, NamespaceSettings, RightsTable, Safeguards, recovery::Generation,
};
use goldenscript::{Command, Context, Runner};

use super::*;

/// Runs `entry KEY BYTES`.
struct Codec;

impl Runner for Codec {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut arguments = command.consume_args();
        let key = arguments.next_pos().ok_or("the key is missing")?;
        let digits = arguments.next_pos().ok_or("the bytes are missing")?;
        let bytes = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16));

        let show = match Key::decode(key.as_bytes()).ok_or("the key is unknown")? {
            Key::Settings(_) => show::<NamespaceSettings>,
            Key::Predecessor(_) => show::<Predecessor>,
            Key::HeldLocks(_) => show::<super::HeldLocks>,
            Key::Invitation(_) => show::<duet_proto::enrolment::Invitation>,
            Key::Inviter(_) => show::<String>,
            Key::Enrolled(_) => show::<duet_proto::enrolment::EnrolledKey>,
            Key::Next => show::<Counters>,
            Key::Node(_) => show::<NodeRecord>,
            Key::Namespace(_) => show::<NamespaceRecord>,
            Key::Revision(_) | Key::Reached(_) => show::<LastRevision>,
            Key::History(_) => show::<History>,
            Key::Level => show::<ClusterLevel>,
            Key::Build(_) => show::<BuildRecord>,
            Key::Rights(_) => show::<RightsTable>,
            Key::Policy(_) => show::<NamespacePolicy>,
            Key::Safeguards(_) => show::<Safeguards>,
            Key::Secret => show::<Secret>,
            Key::DiskQuota(_) | Key::LastSnapshot => show::<u64>,
            Key::DefaultQuotas => show::<Vec<DefaultQuota>>,
            Key::Placement(_) => show::<NodePlacement>,
            Key::BalanceHeld => show::<()>,
            Key::Restore(_) => show::<Reservation>,
            Key::ClockSteps => show::<duet_proto::ClockSteps>,
            Key::Generation => show::<Generation>,
        };
        Ok(show(&bytes.collect::<Result<Vec<_>, _>>()?)?)
    }
}

fn show<T: CatalogRecord + Debug>(bytes: &[u8]) -> Result<String, EntryError> {
    let record: T = decode(bytes)?;
    assert_eq!(encode(&record), bytes, "the bytes must stay the same");
    Ok(format!("{record:?}"))
}

#[test]
fn released_entries() {
    goldenscript::run(&mut Codec, "src/catalog/released_entries").unwrap();
}
