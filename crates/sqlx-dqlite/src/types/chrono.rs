//! Dates and times of `chrono`.

use chrono::{
    DateTime, FixedOffset, Local, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat, TimeZone, Utc,
};
use dqlite_client::proto::Value;
use sqlx_core::encode::{Encode, IsNull};
use sqlx_core::error::BoxDynError;
use sqlx_core::types::Type;

use super::time_value::{Moment, TimeOfDay, moment, time_of_day};
use crate::{Dqlite, DqliteArguments, DqliteTypeInfo};

classes! {
    NaiveDateTime: Text | Integer | Real;
    NaiveDate: Text;
    NaiveTime: Text;
}

encode! {
    NaiveDateTime, NaiveDate, NaiveTime => |it| Value::Text(it.to_string());
}

decode! {
    DateTime<FixedOffset> => |it| moment(it, date_time)?;
    DateTime<Utc>, DateTime<Local> => |it| moment(it, date_time)?.into();
    NaiveDateTime => |it| moment(it, date_time)?.naive_local();
    NaiveDate => |it| it.text()?.parse()?;
    NaiveTime => |it| time_of_day(it, time)?;
}

impl<Zone: TimeZone> Type<Dqlite> for DateTime<Zone> {
    fn type_info() -> DqliteTypeInfo {
        DqliteTypeInfo::Text
    }

    fn compatible(found: &DqliteTypeInfo) -> bool {
        <NaiveDateTime as Type<Dqlite>>::compatible(found)
    }
}

impl<Zone: TimeZone> Encode<'_, Dqlite> for DateTime<Zone> {
    fn encode_by_ref(&self, arguments: &mut DqliteArguments) -> Result<IsNull, BoxDynError> {
        let text = self.to_rfc3339_opts(SecondsFormat::AutoSi, false);
        arguments.push(Value::Text(text))
    }
}

fn date_time(moment: Moment<'_>) -> Option<DateTime<FixedOffset>> {
    match moment {
        Moment::Unix { seconds, nanos } => DateTime::from_timestamp(seconds, nanos).map(Into::into),
        Moment::Local { date, time: clock } => {
            let local = date.parse::<NaiveDate>().ok()?.and_time(time(&clock)?);
            let zone = FixedOffset::east_opt(clock.offset)?;
            local.and_local_timezone(zone).single()
        }
    }
}

fn time(clock: &TimeOfDay) -> Option<NaiveTime> {
    // Chrono counts a leap second in the nanoseconds of the second before.
    let (second, nanos) = match clock.second {
        60 => (59, clock.nanos + 1_000_000_000),
        second => (second, clock.nanos),
    };
    NaiveTime::from_hms_nano_opt(clock.hour.into(), clock.minute.into(), second.into(), nanos)
}
