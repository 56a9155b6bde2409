//! Values that serde stores as JSON.

use std::borrow::Cow;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::value::{AsValue, Value, ValueError};

/// A [`Value`] that is stored as JSON. A put takes `&T` too. It needs the feature `serde`.
///
/// JSON has no infinity and no NaN: such a float is stored as `null`, and does not decode as a float.
///
/// ```
/// use graven::{Json, TableDefinition};
///
/// const LANGUAGES: TableDefinition<String, Json<Vec<String>>> = TableDefinition::new("languages");
/// # let store = graven::Store::temporary()?;
/// let languages = store.table(LANGUAGES)?;
/// let spoken = vec!["English".to_owned(), "French".to_owned()];
/// languages.put("ada", &spoken)?;
/// assert_eq!(languages.get("ada")?, Some(Json(spoken)));
/// # Ok::<(), graven::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize + DeserializeOwned> Value for Json<T> {
    fn encode(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(serde_json::to_vec(&self.0)?.into())
    }

    fn decode(bytes: &[u8]) -> Result<Json<T>, ValueError> {
        Ok(Json(serde_json::from_slice(bytes)?))
    }
}

impl<T: Serialize> AsValue<Json<T>> for &T {
    fn encode_value(&self) -> Result<Cow<'_, [u8]>, ValueError> {
        Ok(serde_json::to_vec(self)?.into())
    }
}
