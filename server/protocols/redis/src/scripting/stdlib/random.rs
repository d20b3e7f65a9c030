//! `math.random` and `math.randomseed`. For the same seed, the numbers are the same as in Redis.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Error, Lua, Result, Table, Variadic};

use super::{bad_argument, define};

/// The generator `lrand48` of POSIX.
#[derive(Default)]
pub struct Generator(Cell<u64>);

impl Generator {
    pub fn seed(&self, seed: u32) {
        self.0.set(u64::from(seed) << 16 | 0x330e);
    }

    /// A number in `0.0..1.0`.
    fn fraction(&self) -> f64 {
        self.0.update(|state| state.wrapping_mul(0x5_deec_e66d).wrapping_add(0xb) % (1 << 48));
        ((self.0.get() >> 17) as i32 % i32::MAX) as f64 / f64::from(i32::MAX)
    }

    fn random(&self, bounds: &[f64]) -> Result<f64> {
        let (low, high) = match bounds {
            [] => return Ok(self.fraction()),
            [high] => (1.0, high.trunc()),
            [low, high] => (low.trunc(), high.trunc()),
            _ => return Err(Error::runtime("wrong number of arguments")),
        };
        if low <= high {
            Ok((self.fraction() * (high - low + 1.0)).floor() + low)
        } else {
            Err(bad_argument(bounds.len(), "random", "interval is empty"))
        }
    }
}

pub fn register(lua: &Lua, native: &Table, generator: &Rc<Generator>) -> Result<()> {
    let for_random = generator.clone();
    let for_seed = generator.clone();
    define(lua, native, "random", move |_, bounds: Variadic<f64>| for_random.random(&bounds))?;
    define(lua, native, "randomseed", move |_, seed: f64| {
        for_seed.seed(seed as i64 as u32);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_numbers_of_redis() {
        let generator = Generator::default();
        generator.seed(10);
        assert_eq!(format!("{:.14}", generator.fraction()), "0.87885112309775");
        assert_eq!(generator.random(&[100.0]).unwrap(), 80.0);
    }
}
