//! States in reports.

/// Declares enums that tables and documents show as their names in kebab case.
///
/// `else "stage"` adds the variant `Unknown(i32)` for a value from a newer server. It is shown like `stage-77`.
///
/// The JSON Schema of such an enum is a plain string, because later releases may add states.
macro_rules! states {
    ($($(#[$attribute:meta])* pub enum $name:ident { $($variants:tt)* } $(else $prefix:literal)?)+) => {$(
        #[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
        #[display(rename_all = "kebab-case")]
        $(#[$attribute])*
        pub enum $name {
            $(#[display("{}-{_0}", $prefix)] Unknown(i32),)?
            $($variants)*
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl schemars::JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> std::borrow::Cow<'static, str> {
                String::schema_name()
            }

            fn json_schema(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
                String::json_schema(generator)
            }
        }
    )+};
}

pub(crate) use states;
