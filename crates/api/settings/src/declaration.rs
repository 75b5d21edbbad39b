//! The `settings!` macro, which declares settings, and the types that describe a declared key.

/// Describes one setting, for `kontiki config` and the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Declaration {
    pub key: &'static str,
    /// The default, written as a user would set it.
    pub default: Option<&'static str>,
    /// What applies if the key is not set and has no fixed default, in Markdown.
    pub otherwise: Option<&'static str>,
    /// The lines of the key's description, in Markdown.
    pub help: &'static [&'static str],
    /// Where the value is stored, if it holds credentials.
    pub secret: Option<SecretKey>,
}

/// A setting that holds credentials. It is stored in a Secret of its own in `kube-system`, because
/// many users can read the ConfigMap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecretKey {
    pub key: &'static str,
    /// The name of the Secret.
    pub secret: &'static str,
    /// The entry of the Secret that holds the value.
    pub entry: &'static str,
}

/// Declares a struct with one field for each setting, an implementation of `Default`, the constant
/// `DECLARATIONS`, and a method `set` that parses one key.
///
/// A field's doc comment becomes the key's description in `docs/reference/configuration.md`, so its
/// links are relative to that page. The braces after the field's type hold:
///
/// - `key`: the name that users write.
/// - `parse`: a function from the text to the field's type, or to `T` if that is `Option<T>`.
/// - `default`, optional: the text that applies if the key is not set.
/// - `otherwise`, optional: a description of what applies if there is no fixed default.
/// - `secret`, optional: the Secret and its entry, for a value that holds credentials.
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident {$(
            $(#[doc = $help:literal])+
            $field:ident: $type:ty {
                key: $key:expr,
                parse: $parse:expr,
                $(default: $default:literal,)?
                $(otherwise: $otherwise:literal,)?
                $(secret: ($secret:literal, $entry:literal),)?
            }
        )*}
    ) => {
        $(#[$attribute])*
        pub struct $name {$(
            $(#[doc = $help])+
            pub $field: $type,
        )*}

        impl $name {
            /// All keys, in the order in which the manual lists them.
            pub const DECLARATIONS: &[$crate::Declaration] = &[$(
                $crate::Declaration {
                    key: $key,
                    default: $crate::declaration::optional!($($default)?),
                    otherwise: $crate::declaration::optional!($($otherwise)?),
                    help: &[$($help),+],
                    secret: $crate::declaration::optional!(
                        $($crate::SecretKey { key: $key, secret: $secret, entry: $entry })?
                    ),
                },
            )*];

            /// Parses the text of one key. If that fails, the field keeps its value.
            pub fn set(&mut self, key: &str, text: &str) -> Result<(), $crate::Error> {
                $(if key == $key {
                    self.$field = $parse(text)?.into();
                    return Ok(());
                })*
                Err($crate::Error::UnknownKey)
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self {$(
                    $field: $crate::declaration::default_value!($($parse, $default)?),
                )*}
            }
        }
    };
}

macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

macro_rules! default_value {
    () => {
        Default::default()
    };
    ($parse:expr, $default:literal) => {
        $parse($default).expect("the declared default is valid").into()
    };
}

pub(crate) use {default_value, optional, settings};
