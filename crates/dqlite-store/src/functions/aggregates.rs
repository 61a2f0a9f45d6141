//! Aggregates: variance, standard deviation, bit operations and `any_value`.

use rusqlite::functions::{Aggregate, Context};
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Result};

use super::PURE;
use super::arguments::{integer, real};

pub(super) fn add(sqlite: &Connection) -> Result<()> {
    let spread =
        |name: &str, result| sqlite.create_aggregate_function(name, 1, PURE, Spread(result));
    spread("var_pop", Moments::population_variance)?;
    spread("var_samp", Moments::sample_variance)?;
    spread("variance", Moments::sample_variance)?;
    spread("stddev_pop", |it| it.population_variance().map(f64::sqrt))?;
    spread("stddev_samp", |it| it.sample_variance().map(f64::sqrt))?;
    spread("stddev", |it| it.sample_variance().map(f64::sqrt))?;

    sqlite.create_aggregate_function("bit_and", 1, PURE, Bits(|a, b| a & b))?;
    sqlite.create_aggregate_function("bit_or", 1, PURE, Bits(|a, b| a | b))?;
    sqlite.create_aggregate_function("bit_xor", 1, PURE, Bits(|a, b| a ^ b))?;
    sqlite.create_aggregate_function("any_value", 1, PURE, AnyValue)
}

/// The state of Welford's algorithm, which stays accurate if the values are far from zero.
#[derive(Clone, Copy, Default)]
struct Moments {
    count: f64,
    mean: f64,
    squared_deviations: f64,
}

impl Moments {
    fn add(&mut self, value: f64) {
        let deviation = value - self.mean;
        self.count += 1.0;
        self.mean += deviation / self.count;
        self.squared_deviations += deviation * (value - self.mean);
    }

    fn population_variance(self) -> Option<f64> {
        (self.count > 0.0).then(|| self.squared_deviations / self.count)
    }

    fn sample_variance(self) -> Option<f64> {
        (self.count > 1.0).then(|| self.squared_deviations / (self.count - 1.0))
    }
}

struct Spread(fn(Moments) -> Option<f64>);

impl Aggregate<Moments, Option<f64>> for Spread {
    fn init(&self, _: &mut Context<'_>) -> Result<Moments> {
        Ok(Moments::default())
    }

    fn step(&self, call: &mut Context<'_>, moments: &mut Moments) -> Result<()> {
        if call.get_raw(0) != ValueRef::Null {
            moments.add(real(call, 0)?);
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, moments: Option<Moments>) -> Result<Option<f64>> {
        Ok(moments.and_then(self.0))
    }
}

struct Bits(fn(i64, i64) -> i64);

impl Aggregate<Option<i64>, Option<i64>> for Bits {
    fn init(&self, _: &mut Context<'_>) -> Result<Option<i64>> {
        Ok(None)
    }

    fn step(&self, call: &mut Context<'_>, bits: &mut Option<i64>) -> Result<()> {
        if call.get_raw(0) != ValueRef::Null {
            let value = integer(call, 0)?;
            *bits = Some(bits.map_or(value, |bits| self.0(bits, value)));
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, bits: Option<Option<i64>>) -> Result<Option<i64>> {
        Ok(bits.flatten())
    }
}

struct AnyValue;

impl Aggregate<Value, Option<Value>> for AnyValue {
    fn init(&self, _: &mut Context<'_>) -> Result<Value> {
        Ok(Value::Null)
    }

    fn step(&self, call: &mut Context<'_>, first: &mut Value) -> Result<()> {
        if *first == Value::Null {
            *first = call.get(0)?;
        }
        Ok(())
    }

    fn finalize(&self, _: &mut Context<'_>, first: Option<Value>) -> Result<Option<Value>> {
        Ok(first)
    }
}
