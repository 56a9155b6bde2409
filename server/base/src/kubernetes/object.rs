//! A decoded object, the detection of a value's format, and the decoder of CBOR.

use serde_json::{Map, Value};

use super::protobuf;
use super::yaml::{self, ManagedFields};
use super::{Budget, DecodeError};

pub(crate) const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// The provider's name and a colon follow.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
const MAX_PROVIDER_BYTES: usize = 32;

/// An object of Kubernetes. Its strings come from users: escape them for a terminal. Absent strings are empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    tree: Value,
}

/// Decodes a stored value. A protobuf field that the schema lacks is named by its number, such as `#41`.
pub fn decode(value: &[u8]) -> Result<Object, DecodeError> {
    if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
        let name = rest.iter().take(MAX_PROVIDER_BYTES).take_while(|byte| byte.is_ascii_alphanumeric());
        return Err(DecodeError::Encrypted { provider: name.copied().map(char::from).collect() });
    }
    let tree = match value.strip_prefix(PROTOBUF_PREFIX) {
        Some(envelope) => protobuf::decode(envelope)?,
        None if value.trim_ascii_start().starts_with(b"{") => {
            Budget::new().parse_json(value)?.unwrap_or_default()
        }
        None if value.starts_with(CBOR_PREFIX) => decode_cbor(value)?,
        None => Value::Null,
    };
    let object = Object { tree };
    if object.api_version().is_empty() || object.kind().is_empty() {
        return Err(DecodeError::NotAnObject);
    }
    Ok(object)
}

impl Object {
    /// All fields, as in Kubernetes' JSON. An absent field reads as null: `tree()["spec"]["clusterIP"].as_str()`.
    pub fn tree(&self) -> &Value {
        &self.tree
    }

    /// Like [`Object::tree`].
    pub fn into_tree(self) -> Value {
        self.tree
    }

    /// The group and the stored version, such as `apps/v1`.
    pub fn api_version(&self) -> &str {
        self.tree["apiVersion"].as_str().unwrap_or_default()
    }

    /// Such as `Deployment`.
    pub fn kind(&self) -> &str {
        self.tree["kind"].as_str().unwrap_or_default()
    }

    /// `metadata.name`.
    pub fn name(&self) -> &str {
        self.tree["metadata"]["name"].as_str().unwrap_or_default()
    }

    /// `metadata.namespace`.
    pub fn namespace(&self) -> &str {
        self.tree["metadata"]["namespace"].as_str().unwrap_or_default()
    }

    /// The program that changed the object last, by the times in `managedFields`, which have whole seconds.
    pub fn last_manager(&self) -> Option<&str> {
        let entries = self.tree["metadata"]["managedFields"].as_array()?;
        entries.iter().max_by_key(|entry| entry["time"].as_str())?["manager"].as_str()
    }

    /// The YAML of `kubectl get -o yaml`, but long lines are not wrapped. Control characters are escaped.
    pub fn to_yaml(&self, managed_fields: ManagedFields) -> String {
        yaml::document(&self.tree, managed_fields, usize::MAX)
    }

    /// Like [`Object::to_yaml`], but fails if the text would be longer than `max_bytes`.
    pub fn to_bounded_yaml(
        &self,
        managed_fields: ManagedFields,
        max_bytes: usize,
    ) -> Result<String, DecodeError> {
        let yaml = yaml::document(&self.tree, managed_fields, max_bytes);
        if yaml.len() > max_bytes { Err(DecodeError::TooComplex) } else { Ok(yaml) }
    }
}

/// The tag "self-described CBOR".
pub(crate) const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";
/// As in serde_json.
const MAX_DEPTH: usize = 128;

/// Converts the CBOR in which the API server can store custom resources to the tree of their JSON.
fn decode_cbor(rest: &[u8]) -> Result<Value, DecodeError> {
    let mut decoder = Decoder { rest, budget: Budget::new() };
    let tree = decoder.value(0)?;
    if decoder.rest.is_empty() { Ok(tree) } else { Err(DecodeError::Malformed) }
}

struct Decoder<'a> {
    rest: &'a [u8],
    budget: Budget,
}

impl<'a> Decoder<'a> {
    /// The API server writes only definite lengths, and its strings as byte strings.
    fn value(&mut self, depth: usize) -> Result<Value, DecodeError> {
        if depth > MAX_DEPTH {
            return Err(DecodeError::TooComplex);
        }
        let head = self.take(1)?[0];
        let (major, size) = (head >> 5, head & 31);
        let argument = match size {
            0..24 => u64::from(size),
            24..28 => self.take(1 << (size - 24))?.iter().fold(0, |sum, byte| (sum << 8) | u64::from(*byte)),
            _ => return Err(DecodeError::Malformed),
        };
        if matches!(major, 4 | 5) && argument > 0 {
            self.budget.spend(1)?;
        }
        Ok(match (major, size) {
            (0, _) => argument.into(),
            (1, _) => (-1 - i64::try_from(argument).map_err(|_| DecodeError::Malformed)?).into(),
            (2 | 3, _) => String::from_utf8_lossy(self.take(argument)?).into(),
            (4, _) => Value::Array((0..argument).map(|_| self.value(depth + 1)).collect::<Result<_, _>>()?),
            (5, _) => {
                let mut map = Map::new();
                for _ in 0..argument {
                    let Value::String(key) = self.value(depth + 1)? else {
                        return Err(DecodeError::Malformed);
                    };
                    map.insert(key, self.value(depth + 1)?);
                }
                map.into()
            }
            (6, _) => self.value(depth + 1)?,
            (_, 20 | 21) => (size == 21).into(),
            (_, 22) => Value::Null,
            (_, 25) => half_float(argument).into(),
            (_, 26) => f64::from(f32::from_bits(argument as u32)).into(),
            (_, 27) => f64::from_bits(argument).into(),
            _ => return Err(DecodeError::Malformed),
        })
    }

    fn take(&mut self, length: u64) -> Result<&'a [u8], DecodeError> {
        self.rest.split_off(..usize::try_from(length).unwrap_or(usize::MAX)).ok_or(DecodeError::Malformed)
    }
}

fn half_float(bits: u64) -> f64 {
    let (exponent, fraction) = (((bits >> 10) & 31) as i32, (bits & 1023) as f64);
    let size = if exponent == 0 { fraction } else { fraction + 1024.0 } * 2_f64.powi(exponent.max(1) - 25);
    if bits >> 15 == 0 { size } else { -size }
}
