//! The key-value store, which is unaware of sessions. Keys and values are arbitrary JSON.

use std::collections::HashMap;

use serde_json::Value;

use crate::wire::{Call, Code, Failure, Fields, normal};

/// A parsed operation.
pub enum Operation {
    Read { key: String },
    Write { key: String, value: Value },
    Cas { key: String, from: Value, to: Value, create: bool },
}

impl Operation {
    pub fn parse(call: &Call) -> Result<Self, Failure> {
        let field = |name| call.field(name).cloned();
        // Keys are JSON text, so 1 and "1" are different keys.
        let key = || call.name("key");
        match call.kind()? {
            "read" => Ok(Self::Read { key: key()? }),
            "write" => Ok(Self::Write { key: key()?, value: field("value")? }),
            "cas" => Ok(Self::Cas {
                key: key()?,
                from: field("from")?,
                to: field("to")?,
                create: call.body.get("create_if_not_exists") == Some(&Value::Bool(true)),
            }),
            other => {
                let text =
                    format!("no such request: {other} (there are read, write, cas and register)");
                Err(Failure::new(Code::NotSupported, text))
            }
        }
    }
}

#[derive(Default)]
pub struct Store(HashMap<String, Value>);

impl Store {
    /// Executes an operation and returns the fields of the reply.
    pub fn execute(&mut self, operation: Operation) -> Result<Fields, Failure> {
        match operation {
            Operation::Read { key } => {
                let value = self.0.get(&key).ok_or_else(|| absent(&key))?;
                Ok([("value".to_owned(), value.clone())].into_iter().collect())
            }
            Operation::Write { key, value } => {
                self.0.insert(key, value);
                Ok(Fields::new())
            }
            Operation::Cas { key, from, to, create } => {
                match self.0.get_mut(&key) {
                    Some(value) if normal(value) == normal(&from) => *value = to,
                    Some(value) => {
                        let text = format!("{key} is {value}, not {from}");
                        return Err(Failure::new(Code::PreconditionFailed, text));
                    }
                    None if create => drop(self.0.insert(key, to)),
                    None => return Err(absent(&key)),
                }
                Ok(Fields::new())
            }
        }
    }
}

fn absent(key: &str) -> Failure {
    Failure::new(Code::KeyDoesNotExist, format!("nothing is at {key}"))
}
