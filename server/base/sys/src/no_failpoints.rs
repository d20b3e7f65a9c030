//! Empty versions of the macros in `failpoints.rs`, for release builds.

#[macro_export]
macro_rules! failpoint {
    ($($anything:tt)*) => {};
}

#[macro_export]
macro_rules! pause_point {
    ($($anything:tt)*) => {};
}

#[macro_export]
macro_rules! misbehavior {
    ($($anything:tt)*) => {
        false
    };
}
