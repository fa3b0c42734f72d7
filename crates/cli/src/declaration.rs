//! What follows from the list of settings, so that each is named once.

/// Declares the struct of all settings. Each field has its help, then an attribute for clap, and perhaps one for serde.
macro_rules! settings {
    ($(#[$attribute:meta])* pub struct $settings:ident {
        $($(#[doc = $help:literal])* #[arg($($arg:tt)*)] $(#[serde($($serde:tt)*)])?
        pub $field:ident: Option<$type:ty>,)*
    }) => {
        $(#[$attribute])*
        pub struct $settings {
            $($(#[doc = $help])* $(#[serde($($serde)*)])? pub $field: Option<$type>,)*
            /// How often `-v` is given.
            pub verbose: u8,
        }

        flags!($settings {
            $($field { $(#[doc = $help])* #[arg($($arg)*)] pub $field: Option<$type> })*
            verbose {
                /// Log more: -v for debug, -vv for trace
                #[arg(short = 'v', long, action = clap::ArgAction::Count, help_heading = LOG)]
                pub verbose: u8
            }
        });

        impl $settings {
            /// These settings, completed from `other` where they are silent.
            pub fn or(self, other: $settings) -> $settings {
                $settings {
                    $($field: self.$field.or(other.$field),)*
                    verbose: if self.verbose > 0 { self.verbose } else { other.verbose },
                }
            }

            /// The keys of the settings that differ in `other`.
            pub fn differences(&self, other: &$settings) -> Vec<String> {
                let all = [$((stringify!($field), self.$field == other.$field),)*];
                all.iter().filter(|(_, same)| !same).map(|(name, _)| name.replace('_', "-")).collect()
            }
        }
    };
}

/// Has clap read the settings, each by a struct of its own.
///
/// Refused: deriving `Args` for all at once. That makes one function of every flag, which takes minutes to optimise.
macro_rules! flags {
    ($settings:ident { $($field:ident $declaration:tt)* }) => {
        #[expect(non_camel_case_types, reason = "each is named after its setting")]
        mod flag {
            use super::*;

            $(#[derive(clap::Args)] #[group(skip)] pub struct $field $declaration)*
        }

        impl clap::Args for $settings {
            fn augment_args(command: clap::Command) -> clap::Command {
                let all = [$(<flag::$field as clap::Args>::augment_args),*];
                all.iter().fold(command, |command, add| add(command))
            }

            fn augment_args_for_update(command: clap::Command) -> clap::Command {
                Self::augment_args(command)
            }
        }

        impl clap::FromArgMatches for $settings {
            fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
                let mut settings = Self::default();
                let all: &[fn(&mut Self, &mut clap::ArgMatches) -> Result<(), clap::Error>] = &[$(
                    |settings, matches| {
                        flag::$field::from_arg_matches_mut(matches).map(|flag| settings.$field = flag.$field)
                    }
                ),*];
                let mut matches = matches.clone();
                all.iter().try_for_each(|read| read(&mut settings, &mut matches))?;
                Ok(settings)
            }

            fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
                *self = Self::from_arg_matches(matches)?.or(std::mem::take(self));
                Ok(())
            }
        }
    };
}

pub(super) use {flags, settings};
