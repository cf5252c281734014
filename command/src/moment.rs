//! A moment in the history of a namespace, as people name it: a revision, an age, or a time.

use std::{str::FromStr, time::Duration};

use duet_client::Namespace;
use duet_proto::readable::parse_lifetime;
use duet_routing::Routed;
use jiff::{
    Timestamp, ZonedDateTime,
    civil::{Date, Time},
    fmt::temporal::DateTimeParser,
    tz::{AmbiguousOffset, TimeZone},
};

use crate::{failure::Failure, output::say};

const FORMS: &str = "expected a revision, an age such as 10m, or a time such as 14:05 or 2026-03-29T14:05+02:00";

/// A moment in the history.
#[derive(Clone, Debug)]
pub struct Moment {
    text: String,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    Revision(u64),
    Ago(Duration),
    At(WallTime),
}

/// A time as a clock shows it.
#[derive(Clone, Debug)]
struct WallTime {
    /// `None` stands for today.
    date: Option<Date>,
    time: Time,
    zone: TimeZone,
}

impl Moment {
    /// Returns the moment as the user has written it.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns whether the same words name another moment later.
    pub fn is_relative(&self) -> bool {
        matches!(self.form, Form::Ago(_) | Form::At(WallTime { date: None, .. }))
    }

    /// Returns the revision of this moment, and tells the user how a time was understood.
    pub async fn revision(&self, namespace: &Namespace) -> Result<u64, Failure> {
        let time = match &self.form {
            Form::Revision(revision) => return Ok(*revision),
            Form::Ago(age) => {
                let then_ms = now_ms(namespace).await?.saturating_sub(age.as_millis() as u64);
                timestamp(then_ms).to_zoned_datetime(local_zone().unwrap_or(TimeZone::UTC))
            }
            Form::At(time) => time.resolve(timestamp(now_ms(namespace).await?)).map_err(Failure::usage)?,
        };
        let moment = time.timestamp().try_into().map_err(|error: jiff::Error| Failure::usage(error.to_string()))?;
        let revision = namespace.revision_at(moment).await?;
        say(format!("{} is revision {revision}", with_zone(&time)));
        Ok(revision)
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Moment, String> {
        let text = text.trim();
        let form = if let Ok(revision) = text.parse() {
            Form::Revision(revision)
        } else if text.contains(':') {
            Form::At(text.parse()?)
        } else if text.parse::<Date>().is_ok() {
            return Err(format!("a day has many moments; add a time, as in {text}T14:05"));
        } else if text.ends_with(char::is_alphabetic) {
            Form::Ago(parse_lifetime(&text.trim_end_matches(" ago").replace("min", "m")).map_err(|_| FORMS)?)
        } else {
            return Err(FORMS.into());
        };
        Ok(Moment { text: text.into(), form })
    }
}

impl FromStr for WallTime {
    type Err = String;

    fn from_str(text: &str) -> Result<WallTime, String> {
        let (date, rest) = match text.split_once(['T', 't', ' ']) {
            Some((date, rest)) if !date.contains(':') => {
                let date = date.parse().map_err(|_| FORMS)?;
                (Some(date), rest.trim_start())
            }
            _ => (None, text),
        };

        let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
        let time = &rest[..rest.len() - zone.len()];
        let padding = if time.find(':') == Some(1) { "0" } else { "" };
        let time = format!("{padding}{time}").parse().map_err(|_| FORMS)?;
        Ok(WallTime { date, time, zone: parse_zone(zone.trim())? })
    }
}

impl WallTime {
    fn resolve(&self, now: Timestamp) -> Result<ZonedDateTime, String> {
        let date = self.date.unwrap_or_else(|| self.zone.to_datetime(now).date());
        let shown = date.to_datetime(self.time);
        let time = self.zone.to_ambiguous_zoned_datetime(shown);
        let time = match time.offset() {
            AmbiguousOffset::Unambiguous { .. } => time.unambiguous().map_err(|error| error.to_string())?,
            AmbiguousOffset::Gap { .. } => return Err(format!("the clocks of this zone have skipped {shown}")),
            AmbiguousOffset::Fold { before, after } => {
                return Err(format!("the clocks have shown {shown} twice; write {shown}{before} or {shown}{after}"));
            }
        };
        if time.timestamp() > now {
            let now = with_zone(&now.to_zoned_datetime(self.zone.clone()));
            return Err(format!(
                "{} is in the future, since it is {now}; check the date and the zone",
                with_zone(&time)
            ));
        }
        Ok(time)
    }
}

/// Returns the date of the cluster in milliseconds since 1970.
pub async fn now_ms(namespace: &Namespace) -> Result<u64, Failure> {
    Ok(namespace.routing().cluster.now_ms().await?)
}

fn timestamp(ms: u64) -> Timestamp {
    Timestamp::from_millisecond(ms as i64).unwrap_or(Timestamp::MAX)
}

fn with_zone(time: &ZonedDateTime) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S %:z").to_string()
}

fn parse_zone(name: &str) -> Result<TimeZone, String> {
    let unknown = || format!("{name:?} names no single zone; write UTC, an offset such as +02:00, or Europe/Paris");
    match &*name.to_ascii_uppercase() {
        "" => local_zone(),
        "AM" | "PM" => Err("write the time with 24 hours, such as 14:05".into()),
        "Z" | "UTC" | "GMT" => Ok(TimeZone::UTC),
        _ if name.starts_with(['+', '-']) => DateTimeParser::new().parse_time_zone(name).map_err(|_| unknown()),
        _ if name.contains('/') => TimeZone::get(name).map_err(|_| unknown()),
        // Abbreviations such as CST stand for several zones.
        _ => Err(unknown()),
    }
}

fn local_zone() -> Result<TimeZone, String> {
    match (TimeZone::try_system(), std::env::var("TZ")) {
        (Ok(zone), _) => Ok(zone),
        (Err(_), Ok(name)) => {
            Err(format!("this machine does not know the zone TZ={name}; add an offset such as +02:00"))
        }
        // Most containers have no zone, and `date` shows UTC there.
        (Err(_), Err(_)) => Ok(TimeZone::UTC),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(time: &WallTime) -> Result<String, String> {
        Ok(time.resolve("2026-11-01T23:30Z".parse().unwrap())?.timestamp().to_string())
    }

    #[test]
    fn the_spellings_of_a_time_agree() {
        for text in [
            "9:05Z",
            "09:05:00 utc",
            "04:05-05",
            "2026-11-01T09:05:00.000Z",
            "2026-11-01 11:05:00 +02:00",
            "2026-11-01t14:35+0530",
        ] {
            assert_eq!(resolve(&text.parse().unwrap()).as_deref(), Ok("2026-11-01T09:05:00Z"), "{text}");
        }
    }

    #[test]
    fn today_is_the_day_in_the_zone_of_the_time() {
        assert_eq!(resolve(&"00:15+01:00".parse().unwrap()).as_deref(), Ok("2026-11-01T23:15:00Z"));
        assert!(resolve(&"23:00+01:00".parse().unwrap()).unwrap_err().contains("in the future"));
    }

    #[test]
    fn times_around_a_change_of_the_clocks_are_refused() {
        let paris = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let refusal = |text: &str| resolve(&WallTime { zone: paris.clone(), ..text.parse().unwrap() }).unwrap_err();
        assert!(refusal("2026-03-29T02:30Z").contains("skipped"));
        assert!(refusal("2026-10-25T02:30Z").ends_with("write 2026-10-25T02:30:00+02 or 2026-10-25T02:30:00+01"));
    }

    #[test]
    fn a_number_is_a_revision_and_an_age_has_a_unit() {
        let form = |text: &str| text.parse::<Moment>().unwrap().form;
        assert!(matches!(form("10"), Form::Revision(10)));
        assert!(matches!(form("10min ago"), Form::Ago(age) if age.as_secs() == 600));
        for text in ["", "14.05", "2026-11-01", "01/11/2026 14:05", "14:05 CST", "2:05pm", "25:00Z", "é:é", "-5m"] {
            assert!(text.parse::<Moment>().is_err(), "{text}");
        }
    }
}
