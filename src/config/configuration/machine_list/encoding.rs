//! Serializes a list of machines. Only the same program reads these bytes again.

use std::sync::Arc;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::{Table, Value};

use super::{MachineList, Section};
use crate::configuration::layer::SystemLayer;
use crate::configuration::{file, stored};

impl MachineList {
    /// Returns its bytes for [`Self::decode`].
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        postcard::to_extend(self, &mut bytes).ok().map(|()| bytes)
    }

    /// Reads what [`Self::encode`] of this very program has written.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

/// A TOML value with an explicit type tag. `toml::Value` needs a self-describing format, and postcard is not one.
#[derive(Serialize, Deserialize)]
enum Tagged {
    Text(String),
    Integer(i64),
    Float(f64),
    Boolean(bool),
    Time(String),
    Array(Vec<Tagged>),
    Table(Vec<(String, Tagged)>),
}

impl Tagged {
    fn of(value: &Value) -> Self {
        match value {
            Value::String(text) => Self::Text(text.clone()),
            Value::Integer(number) => Self::Integer(*number),
            Value::Float(number) => Self::Float(*number),
            Value::Boolean(is) => Self::Boolean(*is),
            Value::Datetime(time) => Self::Time(time.to_string()),
            Value::Array(values) => Self::Array(values.iter().map(Self::of).collect()),
            Value::Table(table) => Self::Table(tagged(table)),
        }
    }

    fn into_value(self) -> Option<Value> {
        Some(match self {
            Self::Text(text) => Value::String(text),
            Self::Integer(number) => Value::Integer(number),
            Self::Float(number) => Value::Float(number),
            Self::Boolean(is) => Value::Boolean(is),
            Self::Time(time) => Value::Datetime(time.parse().ok()?),
            Self::Array(values) => {
                Value::Array(values.into_iter().map(Self::into_value).collect::<Option<_>>()?)
            }
            Self::Table(fields) => Value::Table(table(fields)?),
        })
    }
}

fn tagged(table: &Table) -> Vec<(String, Tagged)> {
    table.iter().map(|(name, value)| (name.clone(), Tagged::of(value))).collect()
}

fn table(fields: Vec<(String, Tagged)>) -> Option<Table> {
    let mut table = Table::new();
    for (name, value) in fields {
        table.insert(name, value.into_value()?);
    }
    Some(table)
}

/// A [`Section`] as it is encoded.
#[derive(Serialize, Deserialize)]
struct Encoded {
    name: String,
    has_only_vars: bool,
    /// The section's `vars` if it has nothing else, otherwise all its fields.
    values: Vec<(String, Tagged)>,
}

impl Serialize for Section {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let values = tagged(self.fields.as_ref().unwrap_or(&self.layer.vars));
        Encoded { name: self.name.clone(), has_only_vars: self.fields.is_none(), values }.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Section {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let Encoded { name, has_only_vars, values } = Encoded::deserialize(from)?;
        let values = table(values).ok_or_else(|| D::Error::custom("not a time"))?;
        if has_only_vars {
            return Ok(Self {
                name,
                layer: Arc::new(SystemLayer { vars: values, ..SystemLayer::default() }),
                fields: None,
            });
        }
        let layer =
            file::system_layer(&stored::document(&values)).ok_or_else(|| D::Error::custom("not a layer"))?;
        Ok(Self { name, layer: Arc::new(layer), fields: Some(values) })
    }
}
