//! Dates and times of `time`.

use dqlite_client::proto::Value;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;
use time::{Date, OffsetDateTime, PrimitiveDateTime, Time, UtcOffset};

use super::time_value::{Moment, TimeOfDay, moment, time_of_day};

const DATE: &[BorrowedFormatItem<'_>] = format_description!("[year]-[month]-[day]");
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[hour]:[minute]:[second].[subsecond]");

classes! {
    OffsetDateTime: Text | Integer | Real;
    PrimitiveDateTime: Text | Integer | Real;
    Date: Text;
    Time: Text;
}

encode! {
    OffsetDateTime => |it| Value::Text(it.format(&Rfc3339)?);
    PrimitiveDateTime => |it| Value::Text(format!("{} {}", it.format(DATE)?, it.format(TIME)?));
    Date => |it| Value::Text(it.format(DATE)?);
    Time => |it| Value::Text(it.format(TIME)?);
}

decode! {
    OffsetDateTime => |it| moment(it, date_time)?;
    PrimitiveDateTime => |it| moment(it, date_time).map(|it| it.date().with_time(it.time()))?;
    Date => |it| Self::parse(it.text()?, DATE)?;
    Time => |it| time_of_day(it, time)?;
}

fn date_time(moment: Moment<'_>) -> Option<OffsetDateTime> {
    match moment {
        Moment::Unix { seconds, nanos } => {
            let whole = OffsetDateTime::from_unix_timestamp(seconds).ok()?;
            whole.replace_nanosecond(nanos).ok()
        }
        Moment::Local { date, time: clock } => {
            let local = Date::parse(date, DATE).ok()?.with_time(time(&clock)?);
            let zone = UtcOffset::from_whole_seconds(clock.offset).ok()?;
            Some(local.assume_offset(zone))
        }
    }
}

fn time(clock: &TimeOfDay) -> Option<Time> {
    Time::from_hms_nano(clock.hour, clock.minute, clock.second, clock.nanos).ok()
}
