//! Aggregates: variance, standard deviation, bit operations and `any_value`.
//!
//! All are window functions, too. So each state can forget the oldest of its values.

mod moments;

use std::panic::{RefUnwindSafe, UnwindSafe};

use rusqlite::functions::{Aggregate, Context, WindowAggregate};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Result};

use self::moments::{MAX_MAGNITUDE, Moments};
use super::PURE;
use super::arguments::{charge, integer, invalid, real};
use crate::sqlite::limits::memory::Charge;

pub(super) fn add(sqlite: &Connection) -> Result<()> {
    let spread = |name: &str, result: fn(&Moments) -> Value| {
        sqlite.create_window_function(name, 1, PURE, Function(result))
    };
    let sample_variance = |it: &Moments| it.sample_variance().into();
    let sample_deviation = |it: &Moments| it.sample_variance().map(f64::sqrt).into();
    spread("var_pop", |it| it.population_variance().into())?;
    spread("var_samp", sample_variance)?;
    spread("variance", sample_variance)?;
    spread("stddev_pop", |it| {
        it.population_variance().map(f64::sqrt).into()
    })?;
    spread("stddev_samp", sample_deviation)?;
    spread("stddev", sample_deviation)?;

    let bits = |name: &str, result: fn(&Bits) -> Value| {
        sqlite.create_window_function(name, 1, PURE, Function(result))
    };
    bits("bit_and", |it| it.combined(|ones| ones == it.count))?;
    bits("bit_or", |it| it.combined(|ones| ones > 0))?;
    bits("bit_xor", |it| it.combined(|ones| ones % 2 == 1))?;

    let newest = |it: &Newest| it.value.as_ref().map(|(value, _)| value.clone()).into();
    sqlite.create_window_function("any_value", 1, PURE, Function(newest))
}

/// What an aggregate knows of its values.
trait State: Default + RefUnwindSafe + UnwindSafe {
    /// Adds the argument, which is not NULL, if `weight` is 1. Removes it if `weight` is -1.
    fn update(&mut self, call: &Context<'_>, weight: i8) -> Result<()>;
}

/// An aggregate, given by how its result follows from its state.
struct Function<S>(fn(&S) -> Value);

impl<S: State> Aggregate<S, Value> for Function<S> {
    fn init(&self, _: &mut Context<'_>) -> Result<S> {
        Ok(S::default())
    }

    fn step(&self, call: &mut Context<'_>, state: &mut S) -> Result<()> {
        update(state, call, 1)
    }

    fn finalize(&self, _: &mut Context<'_>, mut state: Option<S>) -> Result<Value> {
        self.value(state.as_mut())
    }
}

impl<S: State> WindowAggregate<S, Value> for Function<S> {
    fn value(&self, state: Option<&mut S>) -> Result<Value> {
        Ok(state.map_or(Value::Null, |state| self.0(state)))
    }

    fn inverse(&self, call: &mut Context<'_>, state: &mut S) -> Result<()> {
        update(state, call, -1)
    }
}

fn update(state: &mut impl State, call: &Context<'_>, weight: i8) -> Result<()> {
    match call.get_raw(0) {
        ValueRef::Null => Ok(()),
        _ => state.update(call, weight),
    }
}

impl State for Moments {
    fn update(&mut self, call: &Context<'_>, weight: i8) -> Result<()> {
        let value = real(call, 0)?;
        // The range does not contain NaN either.
        if !(..=MAX_MAGNITUDE).contains(&value.abs()) {
            return Err(invalid(format_args!(
                "a variance needs numbers of at most {MAX_MAGNITUDE:e}, not {value:e}"
            )));
        }
        self.add(value, weight.into());
        Ok(())
    }
}

struct Bits {
    count: i64,
    /// For each bit, the number of values that have it.
    ones: [i64; 64],
}

impl Bits {
    /// The number whose bits `is_set` chooses, by how many values have each bit.
    fn combined(&self, is_set: impl Fn(i64) -> bool) -> Value {
        if self.count <= 0 {
            return Value::Null;
        }

        let mut bits = 0_i64;
        for (bit, ones) in self.ones.iter().enumerate() {
            bits |= i64::from(is_set(*ones)) << bit;
        }
        Value::Integer(bits)
    }
}

impl Default for Bits {
    fn default() -> Self {
        let ones = [0; 64];
        Self { count: 0, ones }
    }
}

impl State for Bits {
    fn update(&mut self, call: &Context<'_>, weight: i8) -> Result<()> {
        let (value, weight) = (integer(call, 0)?, i64::from(weight));
        self.count += weight;
        for (bit, ones) in self.ones.iter_mut().enumerate() {
            *ones += (value >> bit & 1) * weight;
        }
        Ok(())
    }
}

/// The newest value is the last to leave a window.
#[derive(Default)]
struct Newest {
    count: i64,
    value: Option<(Value, Charge)>,
}

impl State for Newest {
    fn update(&mut self, call: &Context<'_>, weight: i8) -> Result<()> {
        self.count += i64::from(weight);
        if weight > 0 {
            let charge = charge(call.get_raw(0).as_bytes().map_or(0, <[u8]>::len))?;
            self.value = Some((call.get(0)?, charge));
        } else if self.count == 0 {
            self.value = None;
        }
        Ok(())
    }
}
