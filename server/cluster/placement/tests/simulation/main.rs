//! Runs the planner against simulated clusters. `ELASTICKV_SCALE=full` runs the long versions.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::print_stdout)]

mod checks;
mod large;
mod small;
mod world;

fn is_full_scale() -> bool {
    std::env::var("ELASTICKV_SCALE").is_ok_and(|scale| scale == "full")
}

fn seed() -> u64 {
    std::env::var("ELASTICKV_SEED").map_or(1, |seed| seed.parse().unwrap())
}
