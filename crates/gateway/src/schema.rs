//! The types of the generated tables.

/// A gRPC method with its request and response types.
#[derive(Debug)]
pub struct Method {
    /// The gRPC path: `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// The request message.
    pub takes: &'static Message,
    /// The response message.
    pub gives: &'static Message,
}

impl Method {
    /// Finds a method by its gRPC path; `None` when the gateway does not have it.
    pub fn find(path: &str) -> Option<&'static Self> {
        crate::tables::METHODS.iter().find(|method| method.path == path)
    }
}

/// A message type.
#[derive(Debug)]
pub struct Message {
    /// In ascending order of field numbers.
    pub(crate) fields: &'static [Field],
}

#[derive(Debug)]
pub(crate) struct Field {
    pub number: u32,
    pub name: &'static str,
    /// The name in lower camel case.
    pub json_name: &'static str,
    pub kind: Kind,
    pub list: bool,
    /// Full name of the `oneof` that contains the field.
    pub one_of: Option<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Bool,
    /// In responses only.
    Double,
    Int64,
    Uint32,
    Uint64,
    String,
    Bytes,
    Enum(&'static Enum),
    Message(&'static Message),
}

#[derive(Debug)]
pub(crate) struct Enum {
    pub values: &'static [(&'static str, i32)],
}

impl Message {
    pub(crate) fn by_name(&self, name: &str) -> Option<&'static Field> {
        let fields = self.fields;
        let field = fields.iter().find(|field| field.json_name == name);
        field.or_else(|| fields.iter().find(|field| field.name == name))
    }

    pub(crate) fn by_number(&self, number: u32) -> Option<&'static Field> {
        let fields = self.fields;
        fields.iter().find(|field| field.number == number)
    }
}

impl Kind {
    /// The name in `.proto` files.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Bool => "bool",
            Kind::Double => "double",
            Kind::Int64 => "int64",
            Kind::Uint32 => "uint32",
            Kind::Uint64 => "uint64",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Enum(_) => "enum",
            Kind::Message(_) => "message",
        }
    }
}
