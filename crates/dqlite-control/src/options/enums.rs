//! Options whose value is one of several keywords.

use serde::{Deserialize, Serialize};

/// Defines enums whose members are written as keywords.
macro_rules! keywords {
    ($(
        $(#[$about:meta])*
        $name:ident { $($(#[$member_about:meta])* $member:ident = $keyword:literal,)* }
    )*) => {
        $(
            $(#[$about])*
            #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
            pub enum $name {
                $(
                    $(#[$member_about])*
                    #[serde(rename = $keyword)]
                    $member,
                )*
            }

            impl $name {
                /// All members.
                pub const ALL: &[Self] = &[$(Self::$member),*];
                /// The keywords of all members.
                pub const KEYWORDS: &[&str] = &[$($keyword),*];

                /// Returns the keyword, as Python and the messages spell it.
                pub const fn as_str(self) -> &'static str {
                    match self {
                        $(Self::$member => $keyword,)*
                    }
                }
            }

            impl From<$name> for serde_json::Value {
                fn from(member: $name) -> Self {
                    member.as_str().into()
                }
            }
        )*
    };
}

keywords! {
    /// The behaviour of a node with an empty data directory whose `cluster` lists other nodes.
    InitialState {
        /// The first node of the list creates the cluster once all others run and are new as well.
        Auto = "auto",
        /// The first node of the list creates the cluster even if others do not run.
        New = "new",
        /// The cluster exists: the node joins it and never creates one.
        Existing = "existing",
    }

    /// The role of the second node in a cluster of exactly two.
    TwoNode {
        /// It stores the data and does not vote. The first node works without it.
        StandBy = "standby",
        /// It does not store the data and does not vote.
        Spare = "spare",
        /// It stores the data and votes. Writes need both nodes.
        Voters = "voters",
    }

    /// The reaction of a node to damaged data while the other voters have a leader.
    OnDamage {
        /// It moves the damaged data aside and joins again.
        Rejoin = "rejoin",
        /// It does not start.
        Fail = "fail",
    }

    /// The oldest TLS version that a node accepts.
    TlsVersion {
        /// TLS 1.3.
        Tls13 = "1.3",
        /// TLS 1.2, for old clients.
        Tls12 = "1.2",
    }

    /// The least severe messages that are logged.
    LogLevel {
        /// Failures.
        Error = "error",
        /// Warnings for the operator.
        Warn = "warn",
        /// Changes of the node and the cluster.
        Info = "info",
        /// Decisions with their reasons.
        Debug = "debug",
        /// Everything.
        Trace = "trace",
    }

    /// The log level of executed statements.
    TraceSql {
        /// Statements are not logged.
        Off = "off",
        /// Level `error`.
        Error = "error",
        /// Level `warn`.
        Warn = "warn",
        /// Level `info`.
        Info = "info",
        /// Level `debug`.
        Debug = "debug",
        /// Level `trace`.
        Trace = "trace",
    }

    /// When the application starts an ended node process again.
    RestartPolicy {
        /// After a crash, unless crashes are too frequent.
        OnCrash = "on-crash",
        /// Never.
        Never = "never",
    }
}
