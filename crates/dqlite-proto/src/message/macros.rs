//! The macros that turn the table of messages into types.

/// Defines `RequestKind`, `Request` and the encoding.
///
/// `number KIND Variant -> REPLY, Effect { field: type = default, }`. The word in brackets stands
/// in front of the fields and has no meaning; `!` is for requests without a reply.
macro_rules! requests {
    (numbered { $(
        $(#[$doc:meta])*
        $number:literal $kind:ident $variant:ident $([$lead:ident])?
        -> $reply:tt, $effect:ident
        $({ $(
            $(#[$field_doc:meta])* $field:ident: $type:ty $(= $default:expr)?,
        )* })?
    )* } also { $(
        $(#[$also_doc:meta])*
        $also_kind:ident $also_variant:ident if words == $also_words:literal
        { $($(#[$also_field_doc:meta])* $also_field:ident: $also_type:ty,)* }
    )* }) => {
        kinds! {
            /// The type number of a request.
            RequestKind: $($kind = $number,)*
        }

        impl RequestKind {
            /// The reply when nothing goes wrong; `None` for requests without a reply.
            pub const fn reply(self) -> Option<ResponseKind> {
                match self {
                    $(Self::$kind => reply!($reply),)*
                    _ => None,
                }
            }

            /// The effect on a server; `None` for numbers without a meaning.
            pub const fn effect(self) -> Option<RequestEffect> {
                match self {
                    $(Self::$kind => Some(RequestEffect::$effect),)*
                    _ => None,
                }
            }
        }

        /// A request: what a client encodes, and what a server decodes. Only our nodes know the
        /// extensions, which begin with BATCH.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Request<'a> {
            $($(#[$doc])* $variant $({ $($(#[$field_doc])* $field: $type,)* })?,)*
            $($(#[$also_doc])* $also_variant {
                $($(#[$also_field_doc])* $also_field: $also_type,)*
            },)*
        }

        impl<'a> Request<'a> {
            /// The type number.
            pub const fn kind(&self) -> RequestKind {
                match self {
                    $(Self::$variant { .. } => RequestKind::$kind,)*
                    $(Self::$also_variant { .. } => RequestKind::$also_kind,)*
                }
            }

            /// The fields with their names, in the order of the protocol.
            pub fn fields(&self) -> Vec<RequestField<'a>> {
                match self {
                    $(Self::$variant $({ $($field,)* })? => vec![$($(RequestField {
                        name: stringify!($field),
                        value: $field.value(),
                        is_default: false $(|| *$field == $default)?,
                    },)*)?],)*
                    $(Self::$also_variant { $($also_field,)* } => vec![$(RequestField {
                        name: stringify!($also_field),
                        value: $also_field.value(),
                        is_default: false,
                    },)*],)*
                }
            }

            /// All forms of requests, to build one from named values.
            pub fn forms() -> Vec<RequestForm<'a>> {
                vec![
                    $(RequestForm {
                        kind: RequestKind::$kind,
                        fields: vec![$($((
                            stringify!($field),
                            <$type>::TYPE,
                            <[FieldValue<'a>]>::first(&[$(<$type>::value(&$default))?]).copied(),
                        ),)*)?],
                        build: |_values| Some(Self::$variant $({
                            $($field: _values.next().and_then(Field::of)?,)*
                        })?),
                    },)*
                    $(RequestForm {
                        kind: RequestKind::$also_kind,
                        fields: vec![$((stringify!($also_field), <$also_type>::TYPE, None),)*],
                        build: |values| Some(Self::$also_variant {
                            $($also_field: values.next().and_then(Field::of)?,)*
                        }),
                    },)*
                ]
            }

            fn put_body(&self, schema: u8, out: &mut Vec<u8>) -> Result<(), Violation> {
                match self {
                    $(Self::$variant $({ $($field,)* })? => {
                        $($lead.put(schema, out)?;)?
                        $($($field.put(schema, out)?;)*)?
                    })*
                    $(Self::$also_variant { $($also_field,)* } => {
                        $($also_field.put(schema, out)?;)*
                    })*
                }
                Ok(())
            }

            fn take_body(
                header: Header,
                reader: &mut Reader<'a>,
            ) -> Result<Option<Self>, DecodeError> {
                let schema = header.schema;
                Ok(Some(match RequestKind(header.kind) {
                    $(RequestKind::$also_kind if header.words == $also_words => {
                        Self::$also_variant { $($also_field: Part::take(schema, reader)?,)* }
                    })*
                    $(RequestKind::$kind => {
                        $($lead::take(schema, reader)?;)?
                        Self::$variant $({ $($field: Part::take(schema, reader)?,)* })?
                    })*
                    _ => return Ok(None),
                }))
            }

            /// Size of the body in bytes.
            pub fn body_size(&self, schema: u8) -> usize {
                match self {
                    $(Self::$variant $({ $($field,)* })? => 0_usize
                        $(.saturating_add($lead.size(schema)))?
                        $($(.saturating_add($field.size(schema)))*)?,)*
                    $(Self::$also_variant { $($also_field,)* } => 0_usize
                        $(.saturating_add($also_field.size(schema)))*,)*
                }
            }
        }
    };
}

macro_rules! reply {
    (!) => {
        None
    };
    ($reply:ident) => {
        Some(ResponseKind::$reply)
    };
}

macro_rules! kinds {
    ($(#[$doc:meta])* $type:ident: $($name:ident = $number:literal,)*) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub struct $type(pub u8);

        impl $type {
            $(#[doc = concat!("`", stringify!($name), "`, type ", $number, ".")]
            pub const $name: Self = Self($number);)*

            /// The name in the protocol; `None` for numbers without a meaning.
            pub const fn name(self) -> Option<&'static str> {
                match self {
                    $(Self::$name => Some(stringify!($name)),)*
                    _ => None,
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.name() {
                    Some(name) => f.write_str(name),
                    None => write!(f, "type {}", self.0),
                }
            }
        }
    };
}
